"""Quiet episodes do not dilute the rates of the built-in problems."""

from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.rllib import ConflictResolution
from camac_dra.training.evaluation.episodes import EvaluationResult


def test_shares_and_the_score_are_those_of_the_total_demand():
    columns = {"demanded": [90, 10, 0], "lost_share": [0.5, 0, 0], "jain": [0.6, 0.8, 1], "reward": [1, 2, 3]}
    episodes = {name: np.array(values, float) for name, values in columns.items()}
    metric = ScoreMetric("lost_share", "min")
    result = EvaluationResult(name="rule", decides="alone", episodes=episodes, score_metric=metric)
    assert [result.means()[name] for name in ("lost_share", "jain", "reward")] == pytest.approx(
        [0.45, 0.7, 2]
    )
    assert [result.score, result.scores.mean()] == pytest.approx([-0.45, -0.45])


def test_rllib_reports_the_denied_share_of_all_requests():
    callback, logger = ConflictResolution(), Mock()
    for requested, gave_way in (([9.0, 0.0], [0.5, 0.0]), ([1.0, 0.0], [0.0, 0.0])):
        finished = SimpleNamespace(
            episode_measures={"conflict_rate": 0.5, "jain": 1.0, "demanded": sum(requested)},
            requested=np.array(requested),
            gave_way=np.array(gave_way),
            core=SimpleNamespace(agent_ids=["a", "b"]),
        )
        callback.on_episode_end(env=SimpleNamespace(envs=[SimpleNamespace(unwrapped=finished)]), env_index=0)
    callback.on_sample_end(metrics_logger=logger)
    assert logger.log_dict.call_args.args[0]["gave_way"] == {"a": 0.45, "b": 0.0}
