"""The ``init`` command: from a table of demand to a configuration and its traces."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from camac_dra.planning.inputs import Source, columns_of, example_or_file, settings_of
from camac_dra.tables import Columns, read_demand
from camac_dra.tables.configuration import CORRECTIONS, NewFiles, close_calls, read_and_ask
from camac_dra.utils.command_line import module_command


def init(options: Mapping[str, Any], ask: Callable[[str], str] | None = None) -> list[str]:
    """Write a configuration and its traces, and return the lines to print."""
    columns = Columns(**{one.name: options.get(one.name) for one in fields(Columns)})
    given = Source(options["file"], columns, options["quotas"], options["patience"], options["worth"])
    source = example_or_file(given)
    path = Path(source.file)
    new = NewFiles.of(Path(given.file), options["output"])
    demand = read_and_ask(path, columns_of(source), ask) if ask else read_demand(path, columns_of(source))
    settings = settings_of(demand, source)
    new.write(demand, path, settings)
    lines = [*demand.notes, *close_calls(demand, path, source.columns, source.said()), CORRECTIONS]
    if "resource_limits" not in settings:
        lines.append(
            f"Capacities in {new.path} are guessed: put what there really is. Then train and compare:"
        )
    return [*lines, module_command("camac_dra.run", "--config", new.path)]
