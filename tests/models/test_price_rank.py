"""The price_rank baseline with prices that are published in advance."""

from pathlib import Path

import numpy as np
import pytest

from camac_dra.config.schema import Config
from camac_dra.models.heuristics.history import History
from camac_dra.models.heuristics.price_rules import PriceRank
from camac_dra.training.evaluation.episodes import evaluate
from tests.priced import priced

PRICES = np.random.default_rng(0).uniform(1.0, 3.0, 96)  # two days of training, and two held out


def day_ahead(folder: Path, prices: np.ndarray, published: str | None = "13:00") -> Config:
    config = priced(folder, prices.tolist(), np.full((96, 1), 0.5), 48, patience=12)
    return config.with_value("environment.dynamics.replay.price_published", published)


def usage(config: Config) -> np.ndarray:
    rule = PriceRank()
    rule.tune(config.environment)
    ledger = evaluate(rule, config.held_out(), 1, 0).ledger
    assert ledger is not None
    return ledger.use[:, 0]


@pytest.mark.slow
@pytest.mark.parametrize(("published", "hours"), [("17:00", range(17, 24)), (None, range(24, 48))])
def test_a_price_changes_decisions_only_once_it_is_known(
    tmp_path: Path, published: str | None, hours: range
) -> None:
    cheap, dear = (
        usage(day_ahead(tmp_path, np.append(PRICES[:72], np.full(24, last_day)), published))
        for last_day in (-5.0, 5.0)
    )
    assert np.flatnonzero(cheap != dear)[0] in hours


def test_tuning_simulates_the_rule_that_acts(tmp_path: Path) -> None:
    problem = day_ahead(tmp_path, PRICES).environment.with_value("max_episode_length", 48)
    rule = PriceRank()
    rule.tune(problem)
    assert rule.settings is not None
    rule._last_prices = rule._last_prices[:0]  # tuning starts with an empty window
    ledger = evaluate(rule, problem, 1, 0).ledger
    assert ledger is not None
    history = History.of(problem)
    best = max(rule.scores(rule.settings[None], history, length) for length in rule.window_lengths(history))
    assert best == pytest.approx(ledger.objective.sum())
