"""A capacity plan that begins with the saving from holding, as console text, JSON and a page."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass
from textwrap import fill
from typing import Any

from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.estimate import Estimate
from camac_dra.apps.holding.finding import holding_finding
from camac_dra.apps.planning.phrases import align_columns
from camac_dra.apps.planning.report import WIDTH, CapacityPlan
from camac_dra.utils.reporting.page import Finding

_ASSUMPTIONS = (
    "Every busy unit draws the same power, and idle units draw nothing.",
    "Every job may be held for its patience, and users submit the same jobs at the same times.",
    "A decision to hold uses time limits and the runtimes of jobs that have ended, never the job's own.",
    "The current hour's mean price counts as known. Later prices are forecast, unless they are published.",
)
_SHADOW = "Next, watch the decisions with current prices. Marked jobs then wait in full, so mark only a few:"
_LIVE = "Then go live. A job opts in with, for example, sbatch --begin=now+12hours --comment=can-wait:"


@dataclass(frozen=True)
class HoldingPlan(CapacityPlan):
    """The plan for a job log with prices."""

    estimates: Mapping[str, Estimate]  # by resource, for those with a price
    deploy_command: str

    def text(self, *, reading: bool = True) -> str:
        """Return the console report: the savings, and then the capacity plan."""
        lines = []
        for finding in self._savings():
            paragraphs = [" ".join([*finding.title, finding.lead]), *finding.cautions]
            lines += [*(fill(paragraph, WIDTH) for paragraph in paragraphs), ""]
            for table in (section.table for section in finding.sections if section.table):
                lines += [*align_columns([table.headings, *table.rows]), ""]
        return "\n".join([*lines, super().text(reading=reading)])

    def to_dict(self) -> dict[str, Any]:
        """Return all results, with ``holding`` in each resource. It is None for one without a price."""
        results = super().to_dict()
        for name, resource in results["resources"].items():
            resource["holding"] = self._json_results(self.estimates[name]) if name in self.estimates else None
        return results

    def _json_results(self, estimate: Estimate) -> dict[str, Any]:
        count, work = estimate.too_large()
        return {
            **_json_effect(estimate.wait_cost, estimate.effect),
            "capacity": estimate.capacity,
            "capacity_is": "today" if estimate.is_today else "enough",
            "larger_than_capacity": {"jobs": count, "work": work},
            "by_wait_cost": [_json_effect(cost, effect) for cost, effect in estimate.effects.items()],
            "by_runtime": [asdict(group) for group in estimate.by_runtime()],
        }

    def _savings(self) -> Iterator[Finding]:
        for index, (resource, estimate) in enumerate(self.estimates.items()):
            yield holding_finding(self.case, resource, estimate, f"holding_{index}")

    def _findings(self) -> list[Finding]:
        return [*self._savings(), *super()._findings()]

    def _assumed(self) -> list[str]:
        return [*_ASSUMPTIONS, *super()._assumed()]

    def _next_steps(self) -> dict[str, list[str]]:
        return {_SHADOW: [f"{self.deploy_command} --shadow"], _LIVE: [self.deploy_command]}


def _json_effect(wait_cost: float, effect: Effect) -> dict[str, Any]:
    return {
        "wait_cost": wait_cost,
        "saving": effect.saving,
        "added_wait_seconds": effect.added_wait,
        "on_time_before": effect.on_time_before,
        "on_time_after": effect.on_time_after,
    }
