"""The result of scheduling: its table, its summary and its files."""

import csv
import io
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.apps.shop.page.plan import plan_page, time_axis
from camac_dra.apps.shop.scheduling.search import cost
from camac_dra.reporting.page.labels import printable
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.training.evaluation.allocation.schedules import check_schedule_path
from camac_dra.utils.errors import counted
from camac_dra.utils.files import StrPath, atomic_write_files
from camac_dra.utils.shop import Schedule
from camac_dra.utils.timeline import rounded_times

PAGE_SUFFIX = ".html"
_MAX_LISTED = 20  # late orders in a sentence
_ROUNDING = 1e-9  # relative; closer objectives are equal
_RULE_NAMES = {"edd": "earliest due date", "mwkr": "most work remaining"}


@dataclass(frozen=True)
class Plan:
    """The best schedule that was found, and those that it was compared with.

    Attributes:
        rules: each dispatching rule's schedule by name, beginning with the textbook one.
        from_rule: the search's result from the best of those.
        from_agents: its result from the best pass of the agents.
        notes: sentences on how the table was read.
        warnings: reasons to doubt the plan, from the table and from the agents.
        inputs: the files that `write` must not replace.
    """

    rules: Mapping[str, Schedule]
    from_rule: Schedule
    from_agents: Schedule
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    inputs: tuple[str, ...] = ()

    @property
    def schedule(self) -> Schedule:
        """The better result: by weighted tardiness or, without due dates, by makespan; then by flow time."""
        return min(self.from_rule, self.from_agents, key=cost)

    @property
    def late_orders(self) -> dict[str, float]:
        """The tardiness of each late order by name, the largest first, in units of working time."""
        tardiness, names = self.schedule.tardiness, self.schedule.shop.orders
        late = np.argsort(-tardiness, kind="stable")[: np.count_nonzero(tardiness)]
        return {names[order]: float(tardiness[order]) for order in late}

    def table(self) -> pd.DataFrame:
        """Return ``order``, ``step``, ``machine``, ``start`` and ``end`` of each operation, order by order.

        Names are text. Times are dates if the orders have them, and else numbers from time 0. A set-up lies
        between start and end, and so may a break.
        """
        schedule = self.schedule
        shop, option = schedule.shop, schedule.option
        table = pd.DataFrame(
            {
                "order": np.array(shop.orders, object)[shop.order[option]],
                "step": np.array(shop.step_names, object)[option],
                "machine": np.array(shop.machines, object)[shop.machine[option]],
            }
        )
        start, end = rounded_times(schedule.spans).T
        if shop.timeline is None:
            return table.assign(start=start, end=end)
        starts, ends = shop.timeline.dates(start), shop.timeline.dates(end, ends=True)
        starts = starts.where(~schedule.trails_work, ends)
        return table.assign(start=starts, end=ends.where(ends > starts, starts))  # an instant at a break

    def lateness(self) -> str:
        """Return a sentence that names the late orders or, without due dates, the end of the plan."""
        schedule, late = self.schedule, self.late_orders
        axis = time_axis(schedule)
        if schedule.shop.due is None:
            return f"All orders are done at {axis.texts(np.array([schedule.makespan]), ends=True)[0]}."
        if not late:
            return "No order will be late."
        names = [f"{printable(name)} by {axis.duration(late[name])}" for name in list(late)[:_MAX_LISTED]]
        rest = f", and {len(late) - _MAX_LISTED:,} more" * (len(late) > _MAX_LISTED)
        timeline = schedule.shop.timeline
        basis = " Delays count working time only." * (timeline is not None and timeline.has_breaks)
        share = f"{len(late):,} of {counted(schedule.shop.num_due_dates, 'order')}"
        return f"{share} will be late: {', '.join(names)}{rest}.{basis}"

    def findings(self) -> list[str]:
        """Return sentences on the gain over the textbook rule, and on the agents' contribution."""
        return [self._gain(), self._contribution()]

    def summary(self) -> list[str]:
        """Return the `findings`, and then the ``warnings``."""
        return [*self.findings(), *self.warnings]

    def page(self) -> str:
        """Return a self-contained HTML page with the Gantt chart, and a printable list per machine."""
        title = f"Plan for {self.schedule.shop.name}"
        return plan_page(self.schedule, title, self.findings(), self.notes, self.warnings)

    def write(self, path: StrPath) -> Path:
        """Write the `table` as CSV and the `page` beside it, both or neither, and return the page's path.

        Names are quoted, and get a leading apostrophe if a spreadsheet would evaluate them as a formula.

        Raises:
            ConfigurationError: ``path`` does not end in ``.csv``, or is the file of the orders, or the page
                would replace an unrelated file.
            OutputError: a file cannot be written.
        """
        check_schedule_path(path, self.inputs, option="path", chart=PAGE_SUFFIX)
        table = self.table()
        text = io.StringIO()
        text.write(",".join(table.columns) + "\n")
        writer = csv.writer(text, lineterminator="\n", quoting=csv.QUOTE_NONNUMERIC)
        writer.writerows(map(_csv_cell, row) for row in table.itertuples(index=False))
        page = Path(path).with_suffix(PAGE_SUFFIX)
        files = {Path(path): text.getvalue(), page: self.page()}
        atomic_write_files({file: content.encode(errors="replace") for file, content in files.items()})
        return page

    def _gain(self) -> str:
        name, rule = next(iter(self.rules.items()))
        ours, theirs = cost(self.schedule)[0], cost(rule)[0]
        objective = "makespan" if rule.shop.due is None else "weighted tardiness"
        if not (gain := _percent_below(ours, theirs)):
            return f"Dispatching by {_RULE_NAMES[name]} reaches the same {objective}."
        duration = time_axis(self.schedule).duration
        return (
            f"The {objective} is {duration(ours) if ours else 0}, which is {gain} less than the "
            f"{duration(theirs)} of dispatching by {_RULE_NAMES[name]}."
        )

    def _contribution(self) -> str:
        agents, rule = cost(self.from_agents)[0], cost(self.from_rule)[0]
        if gain := _percent_below(agents, rule):
            return (
                f"The agents contributed: the search ended {gain} lower from their plan than from a rule's."
            )
        if gain := _percent_below(rule, agents):
            return f"The agents did not contribute: the search ended {gain} lower from a rule's plan."
        return "The agents made no difference: the search did equally well from a rule's plan."


def _percent_below(value: float, reference: float) -> str:
    """Return the share by which ``value`` is below ``reference``, or an empty text if it is not."""
    if value >= (1.0 - _ROUNDING) * reference:
        return ""
    percent = 100.0 * (1.0 - value / reference)
    return f"{percent:.1f} %" if percent >= 0.1 else "under 0.1 %"


def _csv_cell(value: str | float | pd.Timestamp) -> str | float:
    if isinstance(value, str):
        return escape_csv_cell(value)
    if isinstance(value, pd.Timestamp):
        return value.isoformat(" ")
    return int(value) if value.is_integer() else value
