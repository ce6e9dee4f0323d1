"""A shop's validation runs on the list of bids, and in parts, with the results of the general step."""

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.environment.step import Step
from camac_dra.models.heuristics import make_heuristic
from camac_dra.models.policy_loading import RecordedPolicy, load_policy
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.evaluation.episodes import evaluate, is_plain_bidder
from camac_dra.training.evaluation.tasks import scheduling
from camac_dra.training.evaluation.workers.spreading import spreading
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError
from tests.training.test_spreading import actors  # noqa: F401 (a fixture)

OPTIONS = "environment.dynamics.options"
RANDOM_SHOPS = {f"{OPTIONS}.shapes": [[6, 4], [3, 5]], f"{OPTIONS}.sigma": 0.3}
FILE = {f"{OPTIONS}.orders": "builtin:job_shop/taillard.csv.gz", f"{OPTIONS}.sigma": 0.3}
BOOKS = {f"{OPTIONS}.sizes": [40, 25], f"{OPTIONS}.sigma": 0.3, "training.evaluation_episodes": 7}


@pytest.mark.parametrize(
    ("name", "changes", "rule"),
    [
        ("job_shop", RANDOM_SHOPS, "spt"),
        ("job_shop", FILE, "spt"),
        ("order_book", BOOKS, "edd"),
        (
            "order_book",
            BOOKS | {f"{OPTIONS}.orders": "examples/history.csv", f"{OPTIONS}.half": "earlier"},
            "edd",
        ),
    ],
    ids=["random shops", "two batches of a file", "random books", "history"],
)
def test_parts_are_the_episodes_of_the_whole(root, monkeypatch, name, changes, rule):
    monkeypatch.chdir(root)
    config = build_config(name, changes)

    def play(part=None):
        return evaluate(make_heuristic(rule, config), config, 13, 5, part=part).episodes

    whole = play()
    parts = [play(part) for part in (range(4), range(4, 12), range(12, 13))]
    assert len(set(whole["makespan"])) == 13
    for metric, values in whole.items():
        np.testing.assert_allclose(np.concatenate([part[metric] for part in parts]), values, rtol=1e-12)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
@pytest.mark.parametrize(
    ("name", "changes"), [("job_shop", RANDOM_SHOPS), ("talking_shop", RANDOM_SHOPS), ("order_book", BOOKS)]
)
def test_agents_get_the_results_of_the_general_step(monkeypatch, tmp_path, name, changes):
    config = build_config(name, changes | {"training.output_dir": str(tmp_path), "training.total_envs": 8})
    with Experiment.start(config) as experiment:
        policy = experiment.algorithm.joint_policy()
    watched = evaluate(policy, config, 5, 0, watch=lambda *_: None)
    monkeypatch.setattr(Step, "simulate", lambda *_: pytest.fail("took the general step"))
    listed = evaluate(policy, config, 5, 0)
    np.testing.assert_equal(listed.episodes, watched.episodes)
    np.testing.assert_equal(*([each.spans for each in run.schedules] for run in (listed, watched)))


def test_own_requests_of_trained_agents_are_heeded():
    config = build_config("order_book", BOOKS)
    policy = load_policy("builtin:order_book")
    trained = evaluate(policy, config, 5, 0)
    policy.requests = lambda env: env.state.offer.most
    assert evaluate(policy, config, 5, 0).score < trained.score


def test_recorded_agents_are_no_plain_bidders():
    policy = load_policy("builtin:order_book")
    assert is_plain_bidder(policy)
    assert not is_plain_bidder(RecordedPolicy(policy))


def one_point(agent_id, allocation, resources):
    return 1.0


def test_part_is_refused_if_the_batch_could_change_its_result():
    config = build_config("job_shop", RANDOM_SHOPS | {"environment.reward_fn": f"{__name__}.one_point"})
    with pytest.raises(ConfigurationError, match="part: needs a built-in shop"):
        evaluate(make_heuristic("spt", config), config, 4, 0, part=range(2))


@pytest.mark.parametrize("num_workers", [2, 9])
def test_workers_validate_as_one_process_does(actors, monkeypatch, num_workers):  # noqa: F811
    config = build_config("order_book", BOOKS)
    policy = load_policy("builtin:order_book")
    expected = validate(config, policy)
    monkeypatch.setattr(scheduling, "evaluate", lambda *_, **__: pytest.fail("played in the main process"))
    monkeypatch.setattr(scheduling.AllocationTask, "plan_score", lambda *_: pytest.fail("played undivided"))
    with spreading(num_workers, lambda: actors):
        divided = validate(config, policy)
    assert divided.pop("action_mode") == expected.pop("action_mode")
    assert divided == pytest.approx(expected, rel=1e-12)


class Centring(torch.nn.Module):
    def forward(self, rows):
        return rows - rows.mean(dim=0)


@pytest.mark.parametrize("own", ["reward", "network"])
def test_own_code_is_validated_undivided(own):
    reward_fn = f"{__name__}.one_point" if own == "reward" else None
    config = build_config("order_book", BOOKS | {"environment.reward_fn": reward_fn})
    policy = load_policy("builtin:order_book")
    if own == "network":
        policy.actors[0].torso = torch.nn.Sequential(Centring(), policy.actors[0].torso)
    expected = validate(config, policy)
    with spreading(2, list):
        assert validate(config, policy) == expected


@pytest.mark.parametrize("part", [range(0), range(2, 5), range(-1, 2), range(0, 4, 2)])
def test_part_must_be_consecutive_episodes_of_the_whole(part):
    config = build_config("job_shop", RANDOM_SHOPS)
    with pytest.raises(ConfigurationError, match="part: must be one or more consecutive episodes of 4"):
        evaluate(make_heuristic("spt", config), config, 4, 0, part=part)
