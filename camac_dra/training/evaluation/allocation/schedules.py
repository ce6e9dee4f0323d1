"""Job shop schedules as a CSV file and a Gantt chart."""

import csv
import io
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from camac_dra.reporting.page.gantt import Gantt
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.utils.errors import ConfigurationError, OutputError
from camac_dra.utils.files import StrPath, atomic_write_bytes, output_errors, writable_directory
from camac_dra.utils.shop import Schedule

_COLUMNS = ("policy", "instance", "order", "step", "machine", "start", "end")
# By suffix, the markup that tells a chart of any release from an unrelated file.
_CHART_MARKUP = {".svg": b'<svg class="gantt"', ".html": b'aria-label="Gantt chart"><div class="plan"'}


def gantt_chart(schedules: Mapping[str, Schedule]) -> Gantt:
    """Return a chart of one shop's schedules, which are keyed by policy name."""
    shop = next(iter(schedules.values())).shop
    spans = {policy: schedule.spans for policy, schedule in schedules.items()}
    machine = {policy: shop.machine[schedule.option] for policy, schedule in schedules.items()}
    order = shop.order[shop.first_option]
    tardiness = {policy: each.weighted_tardiness for policy, each in schedules.items() if shop.num_due_dates}
    return Gantt("schedule", shop.name, shop.orders, shop.machines, order, machine, spans, tardiness)


def check_schedule_path(
    path: StrPath, inputs: Iterable[str] = (), *, option: str = "--schedule", chart: str = ".svg"
) -> None:
    """Check that a table and its ``chart``, a suffix, can be written, without leaving anything behind.

    Raises:
        ConfigurationError: ``path`` does not end in ``.csv``, or one of ``inputs`` would be overwritten,
            or the chart would replace an unrelated file.
        OutputError: ``path`` or the chart's path is a folder, or is not writable.
    """
    if not os.fspath(path).lower().endswith(".csv"):
        raise ConfigurationError(f"{option}: the file name must end in .csv, got {os.fspath(path)!r}")
    sources = [source for source in inputs if os.path.exists(source)]
    for target in (Path(path), Path(path).with_suffix(chart)):
        if os.path.exists(target) and any(map(target.samefile, sources)):
            raise ConfigurationError(f"{option}: {target} is also an input file. Choose another name")
        try:
            _check_writable(target)
        except OutputError as error:
            raise OutputError(f"{option}: {error}") from error
    picture = Path(path).with_suffix(chart)
    with output_errors(picture):
        is_unrelated = picture.is_file() and _CHART_MARKUP[chart] not in picture.read_bytes()
    if is_unrelated:
        raise ConfigurationError(
            f"{option}: the Gantt chart would replace {picture}, an unrelated file. Choose another name"
        )


def write_schedules(path: StrPath, schedules: Mapping[str, Sequence[Schedule]], chart: Gantt) -> Path:
    """Write the schedules as CSV and the chart beside them as SVG, and return the chart's path.

    ``schedules`` holds one schedule per shop for each policy. Times are exact. Names are quoted, and
    get a leading apostrophe if a spreadsheet would evaluate them as a formula. Both files are rendered before
    either is written, and each is replaced atomically. Only an order book's schedules have the
    column ``step``.

    Raises:
        OutputError: a file cannot be written, or the disk is full.
    """
    has_steps = any(each.chosen is not None for per_shop in schedules.values() for each in per_shop)
    columns = [column for column in _COLUMNS if has_steps or column != "step"]
    text = io.StringIO()
    text.write(",".join(columns) + "\n")
    # Minimal quoting would leave semicolons and tabs bare, and spreadsheets may split cells at those.
    writer = csv.DictWriter(
        text, columns, extrasaction="ignore", lineterminator="\n", quoting=csv.QUOTE_NONNUMERIC
    )
    for policy, per_shop in schedules.items():
        for schedule in per_shop:
            writer.writerows(_rows(policy, schedule))
    table = text.getvalue().encode(errors="replace")  # a shop may be named after an undecodable file name
    picture = chart.svg().encode()
    chart_path = Path(path).with_suffix(".svg")
    atomic_write_bytes(path, table)
    atomic_write_bytes(chart_path, picture)
    return chart_path


def _rows(policy: str, schedule: Schedule) -> Iterator[dict[str, str | float]]:
    shop = schedule.shop
    steps = shop.step_names
    for option, times in zip(schedule.option, schedule.spans.tolist(), strict=True):
        order, machine = shop.orders[shop.order[option]], shop.machines[shop.machine[option]]
        names = map(escape_csv_cell, (policy, shop.name, order, steps[option], machine))
        numbers = (int(time) if time.is_integer() else time for time in times)
        yield dict(zip(_COLUMNS, (*names, *numbers), strict=True))


def _check_writable(path: Path) -> None:
    with output_errors(path):
        if path.is_dir():
            raise OutputError(f"{path} is a folder. Choose another name")
        if path.is_file():
            path.open("ab").close()  # also fails on Windows while a spreadsheet has the file open
        nearest = next(folder for folder in Path(os.path.realpath(path)).parents if folder.exists())
        if not nearest.is_dir():
            raise OutputError(f"{path}: cannot be written, because {nearest} is not a folder")
        writable_directory(nearest)
