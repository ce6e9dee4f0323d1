"""The rival and the verdict on job shops, computed by hand."""

from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics import ScoreMetric
from camac_dra.environment.scenarios.dispatching import FirstInFirstOut, ShortestTime
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.training.evaluation.tasks import task_for

# The times of orders a and b, at the saw and then at the mill. Under fifo, a goes first.
SHOPS = [
    ((1, 1), (2, 7)),  # makespans: fifo 10, spt 10, mwkr 10
    ((3, 1), (1, 8)),  # fifo 12, spt 10, mwkr 10
    ((6, 3), (1, 6)),  # fifo 15, spt 10, mwkr 15
]


class FirstOrderShop(JobShop):
    """Only the start of order a counts."""

    @classmethod
    def score_metric(cls, problem):
        return ScoreMetric("delay", "min")

    def figures(self, world):
        return super().figures(world) | {"delay": world["starts"][:, 0, 0]}


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """Return a test on the `SHOPS`. The lower bound of the second is 10."""
    rows = [
        f"day{day},{order},{machine},{time}"
        for day, shop in enumerate(SHOPS)
        for order, times in zip("ab", shop, strict=True)
        for machine, time in zip(("saw", "mill"), times, strict=True)
    ]
    path = tmp_path / "orders.csv"
    path.write_text("\n".join(["instance,order,machine,time", *rows]))
    return build_config("job_shop", {"environment.dynamics.options.evaluation.orders": str(path)})


def compared(config: Config, *rules: str) -> Any:
    return task_for(config).compare(FirstInFirstOut(), rules, "RUN", None)


@pytest.mark.slow
def test_the_rival_is_the_best_rule(config: Config) -> None:
    assert compared(config, "mwkr", "spt").verdict.rival == "spt"


def test_the_interval_pairs_the_results_of_each_shop(config: Config) -> None:
    verdict = compared(config, "mwkr").verdict
    lead = standard_error = 20.0 / 3.0  # mwkr is ahead by 0, 20 and 0 points
    margin = 4.3027 * standard_error
    assert verdict.interval == pytest.approx((-lead - margin, -lead + margin), abs=1e-3)
    assert (verdict.unit, verdict.sample) == ("points", "shop")


def test_a_caveat_of_both_verdicts_is_printed_once(config: Config) -> None:
    caption = compared(config.with_value("training.evaluation_episodes", 1), "mwkr", "tabu").caption()
    assert caption.count("Comparison: undecided") == 2
    assert caption.count("A single shop gives no interval") == 1


def test_another_metric_takes_the_place_of_the_gap(config: Config) -> None:
    config = config.with_value("environment.dynamics.kind", f"{__name__}.FirstOrderShop")
    comparison = task_for(config).compare(ShortestTime(), ["mwkr", "fifo"], "RUN", None)
    verdict = comparison.verdict
    assert (verdict.rival, verdict.unit, verdict.sample) == ("fifo", "in delay", "shop")
    assert verdict.lead == pytest.approx(-2.0 / 3.0)
    headings, cells = comparison.cells()
    assert headings == ["policy", "kind", "mean delay", "mean makespan"]
    assert [row[0] for row in cells] == ["mwkr", "spt", "fifo"]
    (finding,) = comparison.report(config, ShortestTime(), "run").findings
    assert finding.title == ["spt ends with a mean delay of 0.66667."]
    assert finding.sections[0].heading == "The smallest delay is 0, by fifo"
    assert task_for(config).describe_progress(None, {"delay": 2.5}) == "validation delay 2.5"
