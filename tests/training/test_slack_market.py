"""Bidding by slack (the time left until a deadline): the bids, the hindsight targets, and training."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra import run
from camac_dra.config.config_loader import build_config
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.slack import NUM_COLUMNS, SlackFeature
from camac_dra.models.checkpoints import read_checkpoint
from camac_dra.models.networks.slack import SlackNetwork
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.algorithms.hindsight import ObservationHistory, compute_hindsight
from camac_dra.training.algorithms.slack_market import shift_clock
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError
from tests.deadlines import shifting, trained_run

STORED = Path(__file__).parents[1] / "released" / "stored-3118b66" / "runs" / "market_patience"


def network_of(slacks: int, *costs: float) -> SlackNetwork:
    """Return a network whose waiting costs are constants."""
    network = SlackNetwork(1, NUM_COLUMNS + slacks, [4], "tanh")
    network.output_bias.data[:] = torch.tensor(costs)
    return network


def make_columns(tariffs: list[float], patience: int = 3, **others: Any) -> torch.Tensor:
    columns = torch.zeros(len(tariffs), NUM_COLUMNS)
    values_by_column = {
        "TARIFF": tariffs,
        "PRICE_KNOWN": 1.0,
        "LATE_COST": 10.0,
        "PATIENCE": patience,
        **others,
    }
    for name, values in values_by_column.items():
        columns[:, SlackFeature[name]] = torch.tensor(values)
    return columns


def bids_at(tariff: float, *costs: float, **others: Any) -> np.ndarray:
    """Return the bids for a queue with half its work due, and a quarter each at slack 1 and slack 2."""
    observation = torch.cat([make_columns([tariff], **others), torch.tensor([[0.5, 0.25, 0.25]])], 1)
    return network_of(3, *costs)(observation).detach().numpy()[0]


def test_shifting_clock_features_gives_the_features_of_the_shifted_time() -> None:
    def columns_at(angles: torch.Tensor) -> torch.Tensor:
        columns = make_columns([1.0, 2.0])
        clock = [angles.sin(), angles.cos(), (2 * angles).sin(), (2 * angles).cos()]
        columns[:, SlackFeature.CLOCK : SlackFeature.CLOCK + 4] = torch.stack(clock, 1)
        return columns

    now = torch.tensor([0.3, 4.0])
    shift = torch.tensor([0.5, -0.2])
    torch.testing.assert_close(shift_clock(columns_at(now), shift), columns_at(now + shift))


def test_agent_bids_for_work_only_at_prices_below_the_cost_of_waiting() -> None:
    expected = 0.5 * (PRICES < 9.0) + 0.25 * (PRICES < 2.0)  # the last quarter waits for a tariff of 0.5
    assert bids_at(1.0, 3.0, 0.5) == pytest.approx(expected, abs=1e-3)


def test_work_at_its_deadline_gets_the_highest_bid() -> None:
    assert bids_at(1.0, 99.0, 99.0)[(PRICES > 6.4) & (PRICES < 9.0)] == pytest.approx([0.5], abs=1e-3)


def test_all_work_is_requested_at_a_price_of_zero() -> None:
    assert bids_at(0.0, -5.0, -5.0)[0] > 0.99


def test_all_work_is_requested_if_the_price_is_unknown() -> None:
    assert bids_at(5.0, 1.0, 1.0)[0] == pytest.approx(0.5)
    assert bids_at(5.0, 1.0, 1.0, PRICE_KNOWN=0.0)[0] == pytest.approx(1.0)


def test_hindsight_targets_match_hand_computed_values() -> None:
    """Work runs at a price below 4 with a slack of 1, and below 2 with a slack of 2.

    The prices are 3, 5, 3, 12 and 1.
    """
    observed = make_columns([3.0, 4.0, 3.0, 12.0, 1.0, 0.0], PREMIUM=[0.0, 0.0, 1.0, 0.0, 0.0, 0.0])
    replay = compute_hindsight(network_of(3, 4.0, 2.0), ObservationHistory.of(observed[None, None]))
    assert replay.known[0, 0].tolist() == [True, True, True, True, False]
    assert replay.targets[0, 0, :4, 0].tolist() == pytest.approx([5.0, 3.0, 10.0, 1.0])  # late costs 10
    assert replay.targets[0, 0, :4, 1].tolist() == pytest.approx([3.0, 3.0, 1.0, 1.0])
    assert replay.costs[0, 0].tolist() == pytest.approx([3.0, 3.0, 1.0, 1.0, 1.0])


def test_holding_costs_accumulate_while_work_waits() -> None:
    observed = make_columns([5.0, 5.0, 1.0, 0.0], HOLDING_COST=0.25)
    replay = compute_hindsight(network_of(3, 4.0, 2.0), ObservationHistory.of(observed[None, None]))
    assert replay.targets[0, 0, 0].tolist() == pytest.approx([5.25, 1.5])


@pytest.mark.parametrize("fault", [{"TARIFF": np.nan}, {"TARIFF": -1e6}, {"PRICE_KNOWN": 0.0}])
def test_hindsight_targets_ignore_steps_with_faulty_observations(fault: dict[str, float]) -> None:
    observed = make_columns([5.0, 5.0, 1.0, 5.0, 5.0, 5.0])
    for name, value in fault.items():
        observed[2, SlackFeature[name]] = value
    replay = compute_hindsight(network_of(3, 4.0, 2.0), ObservationHistory.of(observed[None, None]))
    assert replay.known[0, 0].tolist() == [True, False, False, True, False]
    assert replay.targets[0, 0, 0].tolist() == pytest.approx([5.0, 4.0])  # estimated beyond the fault


def test_long_deadlines_use_at_most_16_interpolation_knots() -> None:
    network = network_of(200, 2.0)
    assert (network.knots[0], network.knots[-1]) == (1, 199)
    assert len(network.knots) <= 16
    tariffs = [3.0] * 300
    tariffs[100] = 1.0
    replay = compute_hindsight(network, ObservationHistory.of(make_columns(tariffs, 200)[None, None]))
    assert replay.targets[0, 0, 0].tolist() == pytest.approx(np.where(network.knots >= 100, 1.0, 3.0))


@pytest.mark.slow
def test_trained_agents_move_work_to_the_cheap_hours(tmp_path: Path) -> None:
    config = shifting(tmp_path)
    metrics = evaluate(load_policy(trained_run(tmp_path)), config, 2, 5).means()
    assert metrics["cost"] / metrics["served"] < 1.15  # 2.5 without waiting, 1 at best
    assert metrics["lost_share"] < 1e-4


@pytest.mark.slow
def test_a_resumed_training_is_bit_exact(tmp_path: Path) -> None:
    config = shifting(tmp_path).with_value("training.checkpoint_interval", 2)
    with Experiment.start(config) as experiment:
        experiment.train()
    checkpoints = tmp_path / "run" / "checkpoints"
    straight = read_checkpoint(checkpoints / "iteration_000004").weights["shared"]
    with Experiment.resume(checkpoints / "iteration_000002") as experiment:
        experiment.train()
    resumed = read_checkpoint(checkpoints / "iteration_000004").weights["shared"]
    torch.testing.assert_close(resumed, straight, rtol=0, atol=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"environment.patience": 1},
        {"training.policies": "per_agent"},
        {"environment.max_episode_length": 1},
    ],
    ids=str,
)
def test_training_runs_on_generated_demand_with_several_resources(tmp_path: Path, settings: dict) -> None:
    small = {"training.num_episodes": 4, "training.num_epochs": 1, "training.output_dir": str(tmp_path)}
    small |= {"environment.max_episode_length": 8}
    config = build_config("test", {"model.type": "market", "environment.patience": 4, **small, **settings})
    with Experiment.start(config) as experiment:
        experiment.train()
        rows = experiment.evaluate_against_baselines([]).to_dict()["rows"]
    assert [row["name"] for row in rows] == ["trained", "learning", "untrained"]
    assert rows[0]["measures"]["conflict_rate"] == 0.0


@pytest.mark.parametrize(
    ("settings", "observation_type"),
    [
        ({"environment.patience": 4}, "slack"),
        ({}, "partial"),
        ({"environment.patience": 4, "model.bidding": "queue"}, "partial"),
        ({"environment.patience": 4, "model.body": "attention"}, "partial"),
    ],
)
def test_bidding_defaults_to_slack_if_work_has_deadlines(settings: dict, observation_type: str) -> None:
    assert build_config("market", settings).environment.observation_type == observation_type


def test_slack_bidding_is_rejected_without_deadlines() -> None:
    with pytest.raises(ConfigurationError, match=r"environment\.patience: is required"):
        build_config("market", {"model.bidding": "slack"})


def test_saved_bidding_mode_takes_precedence_over_the_evaluation_config(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert load_policy(STORED).config.model.bidding == "queue"
    short = ["--config", "test", "--model.type", "market", "--environment.patience", "4"]
    assert run.main(["evaluate", "--checkpoint", str(STORED), *short, "--heuristics", "none"]) == 0
    assert "96.1 %" in capsys.readouterr().out


@pytest.mark.slow
def test_queue_bidding_policy_can_be_evaluated_on_work_that_has_deadlines(tmp_path: Path) -> None:
    small = {"training.num_episodes": 4, "training.output_dir": str(tmp_path), "training.name": "run"}
    with Experiment.start(build_config("test", {"model.type": "market", **small})) as experiment:
        experiment.train()
    added = ["--environment.patience", "3", "--heuristics", "none"]
    assert run.main(["evaluate", "--checkpoint", str(tmp_path / "run"), *added]) == 0
