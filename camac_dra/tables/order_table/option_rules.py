"""The rules that the reader's options must meet, whatever the table holds."""

from collections.abc import Iterator

from camac_dra.config.schema.base import shown
from camac_dra.tables.cells.zones import parse_zone
from camac_dra.tables.order_table.dates import DATE_RULE, is_iso_date
from camac_dra.tables.order_table.headings import REQUIRED, ROLES, seconds_in
from camac_dra.tables.order_table.options import DATE_OPTIONS, USE_ORDER_BOOK, ReadOptions
from camac_dra.tables.order_table.working_hours import parse_holidays, parse_hours
from camac_dra.utils.errors import TraceError, did_you_mean


def invalid_options(options: ReadOptions) -> Iterator[tuple[str, str]]:
    """Yield the name and the broken rule of each option that is malformed, or useless in the scenario."""
    for name in options.given(("time_unit", *DATE_OPTIONS)):
        if not isinstance(value := getattr(options, name), str):
            yield name, f"must be text, as on the command line, got {shown(value)}"
            return
    for role, heading in options.columns:
        if role not in ROLES:
            yield "columns", f"can name {', '.join(ROLES)}, got {role!r}.{did_you_mean(role, ROLES)}"
        elif role in REQUIRED and not heading:
            yield "columns", f"{role} is required, so it needs a heading, as in {role}=HEADING"
        elif heading and not options.supports(role):
            advice = "Leave it out" if role == "predecessors" else f"Instead, {USE_ORDER_BOOK}"
            yield "columns", f"{role} would have no effect in this scenario. {advice}"
    if options.time_unit is not None and not seconds_in(options.time_unit):
        yield "time_unit", f"must be s, min, h or d, got {options.time_unit!r}"
    if options.plain:
        for name in options.given(DATE_OPTIONS):
            yield name, f"would have no effect in this scenario. For dates, {USE_ORDER_BOOK}"
    else:
        yield from _invalid_date_options(options)


def _invalid_date_options(options: ReadOptions) -> Iterator[tuple[str, str]]:
    if options.now is not None and not is_iso_date(options.now):
        yield "now", f"{DATE_RULE}, got {options.now!r}"
    if options.time_zone is not None and parse_zone(options.time_zone) is None:
        yield "time_zone", f"must be a name such as Europe/Berlin, or UTC+1, got {options.time_zone!r}"
    for name, parse in (("hours", parse_hours), ("holidays", parse_holidays)):
        try:
            if (text := getattr(options, name)) is not None:
                parse(text)
        except TraceError as error:
            yield name, str(error)
