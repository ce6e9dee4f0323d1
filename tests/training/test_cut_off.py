"""Episodes that ``max_episode_length`` ends too early are reported, and no verdict calls them whole."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.reporting.progress import Display
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.cut_off import CutOff
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party import own_end
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import TrainingLoop
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.run_scope import run_scope
from tests.environment.third_party.test_answers import Scripted
from tests.training.gate import STEPS, gate_config
from tests.training.test_third_party_training import third_party


def run(folder: Path, end: str, limit: int) -> tuple[dict, str, str]:
    """Return a run's comparison as JSON, as text and as a report."""
    config = gate_config(folder, {"end": end}, environment__max_episode_length=limit)
    with Experiment.start(config) as experiment:
        experiment.train()
        caption = experiment.evaluate_against_baselines([]).caption()
    stored = json.loads((folder / "run" / "comparison.json").read_text())
    return stored, caption, (folder / "run" / "report.html").read_text()


@pytest.mark.slow
def test_cut_off_episodes_are_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    stored, caption, report = run(tmp_path, "terminated", STEPS - 2)
    assert caplog.text.count("max_episode_length (3 steps) ends 2 of 2 recent training episodes") == 1
    assert stored["cut_off"] == vars(CutOff(20, 20, STEPS - 2, has_own_end=True, own_length=STEPS))
    assert [row["num_cut_off"] for row in stored["rows"]] == [4] * 5
    assert stored["verdict"]["cut_off"]
    for text in (caption, report):
        assert "in episodes that were cut off" in text
        assert "ends 20 of 20 episodes" in text
        assert "took 5 steps" in text


@pytest.mark.slow
def test_a_deployment_reports_cut_off_episodes(ray_cluster: Any, tmp_path: Path) -> None:
    config = gate_config(tmp_path, environment__max_episode_length=STEPS - 2)
    with Experiment.start(config) as experiment:
        experiment.train()
        deployed = deploy(config, Request(experiment.best_checkpoint(), trust=True), lambda line: None)
    (finding,) = deployed.page("run", "", "").findings
    for text in (deployed.text(), *finding.cautions):
        assert "(3 steps) ends 1 of 1 episodes before the environment's own end" in text


@pytest.mark.slow
def test_an_endless_environment_gets_one_line(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_end, "MORE_STEPS", 10)
    stored, caption, _ = run(tmp_path, "never", STEPS)
    assert (caplog.text + caption).count("max_episode_length") == 1
    assert "20 of 20 episodes stop at" in caption
    assert (stored["verdict"]["cut_off"], stored["caveats"]) == (False, [])


@pytest.mark.parametrize(
    ("path", "options", "length"),
    [
        ("tests.training.gate.Gate", {"config": {"end": "terminated"}}, STEPS),
        ("tests.training.gate.Gate", {"config": {"end": "truncated"}}, STEPS),
        pytest.param(
            "vmas.make_env", {"scenario": "simple_spread", "max_steps": 3}, 3, marks=pytest.mark.slow
        ),
    ],
)
def test_an_own_end_at_the_limit_is_no_cut(path: str, options: dict, length: int) -> None:
    if not path.startswith("tests"):
        pytest.importorskip(path.partition(".")[0])
    short, whole = (ThirdPartyFactory(path, options, limit) for limit in (length - 1, length))
    assert [run_policy(RandomPolicy(), each, 3, 0).num_cut_off for each in (short, whole)] == [3, 0]
    assert own_end.find_cut_off(short, 3, 3) == CutOff(3, 3, length - 1, True, length)


@pytest.mark.parametrize(
    ("more_steps", "more_lengths", "length"), [(2, 2, STEPS), (1, 2, None), (2, 1, None)]
)
@run_scope()
def test_the_search_for_an_own_end_takes_a_fixed_number_of_steps(
    more_steps: int, more_lengths: int, length: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in (("MORE_STEPS", more_steps), ("MORE_LENGTHS", more_lengths)):
        monkeypatch.setattr(own_end, name, value)
    factory = ThirdPartyFactory("tests.training.gate.Gate", {"config": {"end": "terminated"}}, 1)
    assert own_end.find_cut_off(factory, 3, 3) == CutOff(3, 3, 1, length is not None, length)


class Paying(Scripted):
    """Pays both agents the three ``rewards``, one per step."""

    def __init__(self, rewards: list[float]) -> None:
        super().__init__({step: {"rewards": dict.fromkeys("ab", r)} for step, r in enumerate(rewards, 1)})

    def close(self) -> None:
        pass


@pytest.mark.parametrize(
    ("rewards", "limit", "is_refused"),
    [([-0.1, -0.1, 5], 2, True), ([0, 1, 0], 1, True), ([-0.1, -0.1, 5], 3, False), ([1, 2, 3], 1, False)],
)
def test_training_stops_if_all_episodes_are_cut_off_before_their_payoff(
    rewards: list[float], limit: int, is_refused: bool, tmp_path: Path
) -> None:
    config = third_party(
        tmp_path, f"{__name__}.Paying", limit, environment__factory_options={"rewards": rewards}
    )
    loop = TrainingLoop(config, make_algorithm(config), None, Display())
    refusal = pytest.raises(ConfigurationError, match=r"before its payoff\. .* take up to 3 steps")
    with refusal if is_refused else nullcontext():
        loop.iterate()


def test_a_turn_based_game_is_cut_off_only_before_its_end() -> None:
    pytest.importorskip("pettingzoo")
    game = "pettingzoo.make", {"env_type": "aec", "id": "classic/tictactoe-v3"}
    short, whole = (run_policy(RandomPolicy(), ThirdPartyFactory(*game, limit), 8, 0) for limit in (4, 9))
    assert (short.num_cut_off, whole.num_cut_off, whole.steps.max()) == (8, 0, 9)


def test_spare_episodes_of_the_last_batch_do_not_count(tmp_path: Path) -> None:
    factory = ThirdPartyFactory.of(gate_config(tmp_path, environment__max_episode_length=1).environment)
    assert run_policy(RandomPolicy(), factory, 33, 0).num_cut_off == 33


@pytest.mark.slow
def test_a_scenarios_cut_off_data_qualify_the_verdict() -> None:
    short = {"environment.max_episode_length": 2, "training.evaluation_episodes": 2}
    task = task_for(build_config("manufacturing", short))
    comparison = task.compare(task.heuristics()["random"](), ["fifo"], "RUN", None)
    assert comparison.verdict.phrase.endswith("in episodes that were cut off")
    warning = task.describe_cut_off([{"cut_off": 0.25}, {"cut_off": 0.0}], "episodes")
    assert "1 of 2 episodes end with up to 25.0 % of their data unplayed" in warning
