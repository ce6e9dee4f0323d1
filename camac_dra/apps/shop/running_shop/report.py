"""The summary and the report of a deployment in a running shop."""

from dataclasses import dataclass

from camac_dra.deployment.runtime.report import Deployed, Findings
from camac_dra.deployment.runtime.reporter import OPEN_ORDERS
from camac_dra.deployment.runtime.runtime_telemetry import RuntimeSummary, runtime_lines
from camac_dra.reporting.page import Curves, Line, PageSection


@dataclass(frozen=True)
class ShopSummary(RuntimeSummary):
    """Aggregate metrics of a deployment. Its ``fallbacks`` count the bids that were left to the rule."""

    shadow: bool
    starts: int  # advised; one that the shop ignored counts each time
    auctions: int
    malformed_states: int
    open_orders: int  # in the last valid state
    holdups: tuple[str, ...] = ()  # all that keeps work from starting at the end


@dataclass(frozen=True)
class ShopDeployed(Deployed):
    """The result of a deployment in a running shop."""

    summary: ShopSummary  # type: ignore[assignment]

    def _lines(self) -> dict[str, str]:
        summary = self.summary
        verb = "proposed, but not sent" if summary.shadow else "advised"
        results = {
            "Starts": f"{summary.starts:,} {verb}; auctions: {summary.auctions:,}",
            "Open orders": f"{summary.open_orders:,} at the end",
        }
        if summary.malformed_states:
            results["Malformed"] = f"{summary.malformed_states:,} of the states"
        if summary.holdups:
            results["Held up"] = "\n".join(summary.holdups)
        return runtime_lines(summary, results)

    def problem_lines(self) -> list[str]:
        """Return each problem with its count, except those that the summary lists as hold-ups."""
        lines = zip(self.problems, super().problem_lines(), strict=True)
        return [line for problem, line in lines if problem not in self.summary.holdups]

    def _cautions(self) -> list[str]:
        return [*super()._cautions(), *(f"Held up: {holdup}" for holdup in self.summary.holdups)]

    def _findings(self) -> Findings:
        summary = self.summary
        line = Line("open orders", [row[OPEN_ORDERS] for row in self.figures])
        sent = "The log says which starts the shop acknowledged."
        return (
            f"The deployment made {summary.decisions:,} decisions.",
            "Nothing was sent to the shop." if summary.shadow else sent,
            [(f"{summary.starts:,}", "starts advised")],
            [PageSection("Open orders", curves=Curves("open", "The open orders at each decision.", [line]))],
        )
