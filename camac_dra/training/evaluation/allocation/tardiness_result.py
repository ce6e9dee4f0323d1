"""The result of a comparison on order books with due dates."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from camac_dra.training.evaluation.allocation.allocation_result import is_trained
from camac_dra.training.evaluation.allocation.schedule_result import ScheduleComparison, format_time
from camac_dra.training.evaluation.episodes import Row
from camac_dra.training.evaluation.verdict import PRETRAINED, Verdict

NEARLY_ALL_ON_TIME = 0.97  # of the orders
_ABSOLUTE = "in tardiness"


@dataclass(frozen=True)
class TardinessVerdict(Verdict):
    """A verdict whose lead is a share of the rival's tardiness, unless the rival has none."""

    punctual_rule: str | None = None  # a rule under which nearly every order is on time

    @property
    def is_inconclusive(self) -> bool:
        """Whether the interval is too wide for a tie, and is not a clear lead with nothing to gain."""
        is_clear_lead = self.interval is not None and self.interval[0] > 0.0
        return not is_clear_lead and super().is_inconclusive

    @property
    def _is_percentage(self) -> bool:
        return self.unit != _ABSOLUTE

    def _headline(self) -> str:
        if self.punctual_rule != self.rival:
            return super()._headline()
        reason = f"nearly every order is on time under {self.punctual_rule}"
        return f"Comparison: there is nothing to gain, since {reason}. It is {self.phrase}."


@dataclass(frozen=True, kw_only=True)
class TardinessComparison(ScheduleComparison):
    """The schedules of several policies, ranked by their weighted tardiness."""

    glossary: ClassVar[str] = (
        "Tardiness is the time by which an order misses its due date, times its weight, summed over a shop's "
        "orders. Flow time runs from an order's release to its end."
    )

    def _against(self, rival: Row) -> Verdict:
        """Let no lead count as a win if nearly every order is on time under the best rule."""
        sample = "sample" if self.is_history else "shop"
        verdict = TardinessVerdict.of(
            self.subject.name,
            rival.name,
            self._leads(rival),
            sample,
            optimum=rival.result,
            scale=self._scale(rival),
        )
        verdict = replace(verdict, unit=f"% of {rival.name}'s tardiness" if rival.result else _ABSOLUTE)
        rule = self._best_baseline(central=False)
        if rule is None or self._share_on_time(rule) < NEARLY_ALL_ON_TIME:
            return verdict
        return replace(
            verdict, measured="loss" if verdict.measured == "loss" else "tie", punctual_rule=rule.name
        )

    def _share_on_time(self, row: Row) -> float:
        """Return the share of all shops' due dates that are met, so that each order counts once."""
        schedules = self.schedules[row.name]
        num_late = sum(int(np.count_nonzero(each.tardiness)) for each in schedules)
        return 1.0 - num_late / max(sum(each.shop.num_due_dates for each in schedules), 1)

    def to_dict(self) -> dict[str, Any]:
        """Add every shop's tardiness."""
        plain = super().to_dict()
        for index, shop in enumerate(plain["instances"]):
            shop["tardiness"] = {
                name: each[index].weighted_tardiness for name, each in self.schedules.items()
            }
        return plain

    def _result_columns(self, rows: Sequence[Row]) -> dict[str, list[str]]:
        return {
            "weighted tardiness": [format_time(row.result) for row in rows],
            "on time": [f"{100.0 * self._share_on_time(row):.1f} %" for row in rows],
        }

    def _answer(self) -> str:
        on_time = f"{100.0 * self._share_on_time(self.subject):.1f} % of the orders on time"
        tardiness = format_time(self.subject.result) + " per shop" * (self.num_episodes > 1)
        subject = "The trained agents have" if is_trained(self.subject) else f"{self.subject.name} has"
        return f"{subject} {on_time}, and a weighted tardiness of {tardiness}."

    def _caveats(self) -> Iterator[str]:
        if self.is_history:
            yield self._describe_real_orders()
        rule = self._best_baseline(central=False)
        if rule is not None and self._share_on_time(rule) > self._share_on_time(self.subject):
            yield f"More orders are on time under {rule.name}; the comparison counts only tardiness."
        if (before := self.rows.get(PRETRAINED)) is not None and before.result:
            change = 100.0 * (self.subject.result / before.result - 1.0)
            yield f"Adapting changed their tardiness by {change:+z.1f} % against {PRETRAINED}."
        if self.planner_verdict is not None and self.planner_verdict.measured == "loss" and not self.sigma:
            yield (
                "The search usually wins with exact times. To vary them, add "
                "--environment.dynamics.options.sigma 0.5."
            )
        yield from super()._caveats()

    def _describe_real_orders(self) -> str:
        """Give the results on the first sample, which is complete and the one that a deployment plays."""
        names = [self.subject.name, *(verdict.baseline for verdict in self.verdicts)]
        first = [self.schedules[name][0] for name in names]
        results = ", ".join(
            f"{name} {format_time(each.weighted_tardiness)}" for name, each in zip(names, first, strict=True)
        )
        return f"Samples may omit orders. The tardiness with all orders of {first[0].shop.name!r}: {results}."
