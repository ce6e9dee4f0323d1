"""The options of the reader of order tables."""

from collections.abc import Iterable
from dataclasses import dataclass

from camac_dra.utils.errors import TraceError

USE_ORDER_BOOK = "use `schedule FILE --output plan.csv` or `--config own_shop --data FILE`"
DATE_OPTIONS = ("now", "hours", "holidays", "time_zone")
_PLANNING = ("due", "release", "weight", "setup", "setup_unit", "family", "places")  # not in a job shop
STATE = ("running", "unavailable_until")


@dataclass(frozen=True)
class ReadOptions:
    """The user's description of a file, and the kind of shop that the scenario can schedule."""

    columns: tuple[tuple[str, str], ...] = ()  # roles and their headings; an empty heading omits the role
    sheet: str | None = None
    time_unit: str | None = None  # of the result, and of numbers whose unit the table leaves open
    now: str | None = None  # the date of time 0
    plain: bool = False  # whether to read only routes and times, and to refuse a choice of machines
    limited: bool = True  # if false, there are no size limits, no state, and no error for a bad best_known
    hours: str | None = None  # the weekly working hours, such as "Mon-Fri 06:00-22:00"
    holidays: str | None = None  # such as "2024-12-25,2024-12-27..2024-12-31"
    time_zone: str | None = None  # of the working hours, and of dates without a UTC offset
    live: bool = False  # a running shop's state: it may lack work, and has no dates without ``now``
    history: bool = False  # whether the table is past work, so that finished rows count
    lenient: bool = False  # whether to return doubts with the likelier reading, instead of refusing the table
    legacy: bool = False  # whether to read as releases up to 0.5.0 did, for their stored runs; is lenient too

    def supports(self, role: str) -> bool:
        """Return whether the scenario can use a column with this role."""
        lacking = (*_PLANNING * self.plain, *STATE * (not self.limited))
        lacking += ("status",) * (self.live or self.legacy) + ("quantity",) * (self.plain and self.legacy)
        return role not in ("predecessors", *lacking)

    def given(self, names: Iterable[str]) -> list[str]:
        """Return those of the options ``names`` that are set."""
        return [name for name in names if getattr(self, name) not in (None, ())]

    def refuse_needless(self, names: Iterable[str], reason: str, advice: str = "Remove it") -> None:
        """Raise `TraceError` if one of the options ``names`` is set."""
        for name in self.given(names):
            raise TraceError(f"--{name}: would have no effect, because {reason}. {advice}")
