"""Runs of every algorithm that start from trained agents, also on another problem."""

import io
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema.algorithms import ALGORITHM_SPECS
from camac_dra.environment import Environment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import PolicyNetwork, load_policy
from camac_dra.models.checkpoints import Checkpoint, find_checkpoint, read_checkpoint, write_checkpoint
from camac_dra.models.team import PolicyMapping
from camac_dra.reporting.progress import Display
from camac_dra.training import Trainer
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.environments import vector_factory
from camac_dra.training.experiment import Experiment
from camac_dra.training.initial_agents import load_initial_agents
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.forecasting import forecast_problem
from tests.training.small_runs import assert_same_training, metrics_of, resume, train
from tests.training.stores import stores

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore:.*Overriding env")  # RLlib's
SLOW = pytest.mark.slow
FROZEN = {"model.learning_rate": 1e-12, "training.seed": 1, "training.keep_checkpoints": 9}
RLLIB = {"training.trainer": "rllib"}
OWN = {
    **{kind: {"model.type": kind} for kind in ALGORITHM_SPECS.keys() - {"market", "auction"}},
    "auction": {"model.type": "auction", "environment.mechanism": "highest_bid"},
    "queue": {"model.type": "market", "model.bidding": "queue"},
    "slack": {"model.type": "market", "model.bidding": "slack", "environment.patience": 3},
    "own learner": {"model.type": "tests.training.soft_q.SoftQ"},
    "attention": {"model.type": "attention"},
    "recurrent": {"model.type": "actor_critic", "model.recurrent_size": 8, "training.policies": "per_agent"},
}
CASES = [
    *(pytest.param(OWN[name], id=name) for name in sorted(OWN)),
    pytest.param({"model.type": "actor_critic", "training.num_workers": 2}, id="workers", marks=SLOW),
    *(
        pytest.param(RLLIB | {"training.algorithm": name}, id=name, marks=SLOW)
        for name in ("PPO", "APPO", "IMPALA", "DQN", "SAC")
    ),
]


@pytest.fixture(autouse=True)
def folder(request, tmp_path, monkeypatch):
    if request.node.get_closest_marker("slow"):
        request.getfixturevalue("ray_session")
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()


def starting_from(source, config, settings=FROZEN):
    return build_config(config, {"training.initial_checkpoint": str(source), **settings})


def start_of(run):
    return run / "checkpoints" / "iteration_000000"


def best(run):
    return read_checkpoint(find_checkpoint(run, prefer_best=True))


def outputs(policy, agent):
    """Return the network's outputs for an agent of `Stores`, at several demands."""
    team = policy.team
    index = team.agent_ids.index(agent)
    demands = np.linspace(0, 20, 7, dtype="f").reshape(-1, 1, 1)
    inputs = torch.from_numpy(team.features(demands, np.array([index])))
    return policy.actors[team.assignment[index]](inputs[:, 0]).detach()


@pytest.mark.parametrize("settings", CASES)
def test_without_learning_a_continued_run_scores_as_its_source(tiny, settings, caplog):
    config = tiny(**settings, model__learning_rate=0.01, training__evaluation_interval=None)
    _, source = train(config)
    caplog.clear()
    _, run = train(starting_from(source, config))
    assert "initial_checkpoint" not in caplog.text
    scores = [row["score"] for row in metrics_of(run)["evaluations"]]
    assert scores == pytest.approx([best(source).score] * 2, rel=1e-5)
    first = read_checkpoint(start_of(run))
    assert (first.iteration, first.env_steps) == (0, 0)
    assert "exp_avg" not in str(first.optimizers)
    for policy, weights in best(source).weights.items():
        kept = [name for name in weights if not name.startswith(("noise", "learned."))]
        torch.testing.assert_close(*({n: each[n] for n in kept} for each in (first.weights[policy], weights)))
    learners = (each.state["algorithm"]["learner"] for each in (first, best(source)))
    assert len({str(learner.get("log_temperatures")) for learner in learners}) == 1


def test_the_slack_networks_price_scale_is_kept(tiny):
    _, source = train(tiny(**OWN["slack"]))
    checkpoint = best(source)
    checkpoint.weights["shared"]["torso.price_scale"].fill_(7.0)
    write_checkpoint("edited", checkpoint)
    with Experiment.start(starting_from("edited", tiny(**OWN["slack"]))) as experiment:
        experiment.train()
        assert experiment.algorithm.joint_policy().actors[0].torso.price_scale == 7.0


def test_the_statistics_of_returns_and_states_go_on():
    config = stores(model__type="qmix")
    _, source = train(config)
    _, run = train(starting_from(source, config))
    before, after = (
        each.state["algorithm"]["learner"] for each in (best(source), read_checkpoint(start_of(run)))
    )
    assert before["state_moments"]["mean"].all()
    torch.testing.assert_close(
        after["state_moments"]["mean"], before["state_moments"]["mean"], rtol=1e-5, atol=0
    )
    means = (each["return_moments"]["shared"]["mean"] for each in (after, before))
    torch.testing.assert_close(*means, rtol=1e-5, atol=0)


def test_forecasters_continue_from_their_source(tmp_path):
    demand = np.random.default_rng(0).uniform(2, 8, (300, 3))
    config = forecast_problem(tmp_path, np.sin(np.arange(300)), demand, split=260)
    _, source = train(config := config.with_value("training.num_episodes", 4))
    _, run = train(starting_from(source, config))
    first, last = (row["score"] for row in metrics_of(run)["evaluations"])
    assert first == pytest.approx(best(source).score)
    assert last == pytest.approx(first, rel=0.02)  # their regressions have no learning rate


@pytest.mark.parametrize("kind", ["actor_critic", "qmix", "market"])
def test_a_built_in_problem_may_have_more_agents(tiny, kind):
    _, source = train(tiny(model__type=kind))
    _, run = train(starting_from(source, tiny(model__type=kind, environment__num_agents=5)))
    adapted, original = (load_policy(each) for each in (run, source))
    assert len(adapted.team.agent_ids) == 5
    torch.testing.assert_close(*(each.actors[0].inference_weights() for each in (adapted, original)))


@pytest.mark.parametrize("team", [[1], [2, 0], [3, 0, 1, 2]])
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"model.type": "dqn"},
        {"model.type": "sac"},
        {"training.normalize_observations": False},
        {"model.hidden_sizes": [4, 4]},  # as wide as the input
        pytest.param(RLLIB | {"training.algorithm": "APPO"}, marks=SLOW),
    ],
    ids=str,
)
def test_agents_with_ids_act_as_before_in_another_team_and_load(settings, team, caplog):
    options = {"continuous": settings.get("model.type") == "sac"}
    settings = settings | {"training.agent_ids": True}
    _, source = train(stores(options | {"stores": [0, 1, 2]}, **settings))
    _, run = train(starting_from(source, stores(options | {"stores": team, "load": 50.0}, **settings)))
    assert "initial_checkpoint" not in caplog.text
    adapted, original = (load_policy(each, trust=True) for each in (start_of(run), source))
    assert not torch.allclose(outputs(original, "store_0"), outputs(original, "store_1"))
    for agent in {*adapted.team.agent_ids} & {*original.team.agent_ids}:
        torch.testing.assert_close(outputs(adapted, agent), outputs(original, agent))


@pytest.mark.parametrize("trainer", ["own", pytest.param("rllib", marks=SLOW)])
def test_a_feature_beyond_the_old_scaling_is_scaled_anew_and_learned(trainer):
    settings = {"training.trainer": trainer, "training.num_episodes": 400}
    _, source = train(stores(**settings))
    _, run = train(starting_from(source, stores({"base": 1000.0}, **settings), {}))
    first, *_, last = (row["score"] for row in metrics_of(run)["evaluations"])
    assert first < -3 < -0.7 < last
    before, after = (best(each).weights["shared"]["observation_scaler.mean"] for each in (source, run))
    assert after[0] == pytest.approx(1010, abs=2)
    assert torch.equal(after[1:], before[1:])
    _, near = train(starting_from(source, stores({"base": 20.0}, training__trainer=trainer)))
    latest = read_checkpoint(find_checkpoint(near, prefer_best=False))
    assert torch.equal(latest.weights["shared"]["observation_scaler.mean"], before)


def test_other_choices_of_the_same_width_are_refused():
    _, source = train(stores({"levels": [2, 4]}))
    with pytest.raises(CheckpointError, match=r"MultiDiscrete\(\[2 4\]\), here MultiDiscrete\(\[4 2\]\)"):
        Experiment.start(starting_from(source, stores({"levels": [4, 2]})))


def test_the_last_progress_line_shows_the_adapted_agents_score():
    _, source = train(stores({"continuous": True}))
    screen = io.StringIO()
    _, run = train(starting_from(source, stores({"continuous": True}), {}), Display(screen))
    first, last = (row["score"] for row in metrics_of(run)["evaluations"])
    assert first != last
    assert f"validation score {last:.4g}" in screen.getvalue().splitlines()[-1]


def test_a_shared_policy_starts_every_agents_own(tiny):
    _, source = train(tiny())
    _, run = train(starting_from(source, tiny(training__policies="per_agent")))
    (shared,) = load_policy(source).actors
    for actor in load_policy(run).actors:
        torch.testing.assert_close(actor.inference_weights(), shared.inference_weights())


def test_a_centralised_critic_for_other_agents_starts_afresh_with_a_warning(caplog):
    _, source = train(stores(training__critic="centralized"))
    _, run = train(starting_from(source, stores({"stores": [0, 1, 2]}, training__critic="centralized")))
    assert "starts afresh (value.torso" in caplog.text
    assert "(16, 9), here (16, 16)" in caplog.text
    outputs_of_critics = (
        each.weights["shared"]["value.output.weight"]
        for each in (read_checkpoint(start_of(run)), best(source))
    )
    assert not torch.allclose(*outputs_of_critics)


@SLOW
@pytest.mark.parametrize("trainers", [("own", "rllib"), ("rllib", "own")], ids="-".join)
def test_ppo_changes_trainers_without_its_critic(trainers, caplog):
    _, source = train(stores(training__trainer=trainers[0]))
    _, run = train(starting_from(source, stores(training__trainer=trainers[1])))
    assert "starts afresh (the source has no" in caplog.text
    assert metrics_of(run)["evaluations"][-1]["score"] == pytest.approx(best(source).score)


@pytest.mark.parametrize(
    ("options", "settings", "message"),
    [
        ({"features": 2}, {}, r"observations: \(1,\), here \(2,\)"),
        ({"features": 2, "stores": [0]}, {"training.agent_ids": True}, r"\(1,\), here \(2,\)"),  # as wide
        ({"levels": 4}, {}, r"Discrete\(3\), here Discrete\(4\); output.weight: \(3, 16\), here \(4, 16\)"),
        ({"continuous": True}, {}, r"actions: Discrete\(3\), here Box"),
        ({}, {"training.agent_ids": False}, r"\(3,\) with 2 agent ids, here \(1,\) with 0. .* to true"),
        ({"stores": [1, 0]}, {}, "'store_1' would get the id of 'store_0'"),
        ({}, {"model.type": "dqn"}, r"model.type 'actor_critic' \(here 'dqn'\)"),
    ],
)
def test_agents_that_do_not_fit_are_refused_with_both_shapes(options, settings, message):
    _, source = train(stores(training__output_dir="first"))
    with pytest.raises(CheckpointError, match=f"^training.initial_checkpoint: .*{message}"):
        Experiment.start(starting_from(source, stores(options, **settings)))
    assert not Path("runs").exists()


def test_a_setting_that_changes_the_outputs_but_no_shape_is_refused():
    config = build_config("talking_shop", {"training.initial_checkpoint": "source", "model.type": "boards"})
    trained = config.with_value("model.max_mean_notes", 28)
    team = PolicyMapping.of(VectorEnvironment(build_config("test").environment))
    write_checkpoint("source", Checkpoint({}, {}, {}, as_yaml(trained), {}, team, 1, 1))
    with pytest.raises(CheckpointError, match=r"trained with model\.max_mean_notes 28 \(here 12\)\. Use"):
        load_initial_agents(config, team)


def test_a_network_whose_ids_cannot_be_changed_names_the_remedy():
    settings = {"model.type": "communication"}
    _, source = train(stores(**settings))
    with pytest.raises(CheckpointError, match=r"\), here \(.* training.agent_ids to false in both runs"):
        Experiment.start(starting_from(source, stores({"stores": [0, 1, 2]}, **settings)))


def test_a_new_agent_needs_a_policy():
    _, source = train(stores(training__policies="per_agent"))
    with pytest.raises(CheckpointError, match="has no policy 'store_2', only"):
        Experiment.start(starting_from(source, stores({"stores": [0, 2]}, training__policies="per_agent")))


@pytest.mark.parametrize("competitive", [False, True])
def test_the_table_shows_the_agents_before_adapting_but_not_as_a_rival(competitive, caplog):
    def compare(config):
        with Experiment.start(config.with_value("environment.competitive", competitive)) as experiment:
            experiment.train()
            return experiment, experiment.evaluate_against_baselines([])

    source, before = compare(stores(training__num_episodes=160))
    adapted, after = compare(starting_from(source.run.path, stores(), {}))
    scores = dict(after.scores())
    assert scores["pretrained"].tolist() == dict(before.scores())["trained"].tolist()
    assert scores["pretrained"].mean() > scores["random"].mean()
    assert after.verdict.baseline == "random"
    shutil.rmtree(source.run.path)
    assert "pretrained" not in dict(adapted.evaluate_against_baselines([]).scores())
    assert "pretrained is left out: training.initial_checkpoint" in caplog.text


def test_a_continued_run_resumes_exactly_without_its_source(tiny):
    _, source = train(tiny())
    config = starting_from(
        source, tiny(), {"training.checkpoint_interval": 3, "training.keep_checkpoints": 9}
    )
    (_, whole), (_, resumed) = train(config), train(config)
    shutil.rmtree(source)
    resume(resumed / "checkpoints" / "iteration_000003")
    assert_same_training(whole, resumed)


def test_the_python_interfaces_do_not_ignore_the_setting(tiny):
    _, source = train(tiny())
    config = starting_from(source, tiny())
    learner = build_algorithm(config, vector_factory(config)).learner
    torch.testing.assert_close(learner.get_state()["weights"], best(source).weights)
    given = type(learner)(config, learner.team)
    build_algorithm(config, vector_factory(config), learner=given)
    torch.testing.assert_close(given.get_state()["weights"], best(source).weights)
    env = Environment(config.environment)
    model = PolicyNetwork(env.observation_space.shape[0], env.action_space.n)
    with pytest.raises(ConfigurationError, match="initial_checkpoint: must be null with a Trainer"):
        Trainer(env, model, config)
