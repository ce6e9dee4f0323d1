"""Each team's current quota, from a file or from a column of the demand table. R resources."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from camac_dra.tables import Demand, Kind, Table, read_table
from camac_dra.utils.errors import TraceError, check_one_of, did_you_mean


@dataclass(frozen=True)
class Quotas:
    """The quotas, and how they were read."""

    units: Mapping[str, np.ndarray] = field(default_factory=dict)  # (R,) by team
    notes: Sequence[str] = ()  # lines for the screen


def read_quotas(source: str, demand: Demand, teams: list[str]) -> Quotas:
    """Return the quotas in a file, or else in the demand's column of that name.

    Raises:
        TraceError: they cannot be read, or do not fit the demand.
    """
    if Path(source).exists():
        quotas = _quotas_in(read_table(source), demand.resources, teams)
    else:
        quotas = _quotas_of(demand, teams)
    for name, units in quotas.items():
        if not units.min() >= 0.0:
            got = "none" if np.isnan(units).any() else f"{units.min():g}"
            raise TraceError(f"--quotas: {name!r} must have 0 units or more, got {got}")
    return Quotas(quotas)


def _quotas_of(demand: Demand, teams: list[str]) -> dict[str, np.ndarray]:
    """Return what each team has of each resource (R,), where a column of the demand says so."""
    if missing := [name for name in teams if name not in demand.quotas]:
        raise TraceError(f"--quotas: must have units of each team that asks, got none for {missing[0]!r}")
    return {
        team: np.array([has.get(resource, 0.0) for resource in demand.resources])
        for team, has in demand.quotas.items()
    }


def _quotas_in(table: Table, resources: list[str], teams: list[str]) -> dict[str, np.ndarray]:
    """Return the quotas in a table with a row for each team, or for each team and resource."""
    named = [column for n, column in enumerate(table.columns) if n == 0 or column.kind is Kind.NAME]
    table = table.only(np.all([column.codes >= 0 for column in named], axis=0))  # without totals and notes
    first, *others = table.columns
    numeric = {column.name: column for column in others if column.kind is Kind.NUMBER}
    texts = [column for column in others if column.name not in numeric]
    if not numeric:
        raise TraceError(f"{table.name}: must have a column of teams and one of units, got {first.name}")
    for column in numeric.values():
        table.refuse_unclear(column)
    spelt = {name.casefold(): name for name in teams}
    names = [spelt.get(name.casefold(), name) for name in first.names()]
    if missing := [name for name in teams if name not in names]:
        raise TraceError(
            f"{table.name}: must have a row for each team that asks, with 0 if it has no units, got none for "
            f"{missing[0]!r}.{did_you_mean(missing[0], [name for name in names if name not in teams])}"
        )
    found = np.zeros((len(names), len(resources)))
    if len(resources) > 1 and texts:
        place = [
            resources.index(check_one_of(f"{table.name}: {texts[0].name}", one, resources, TraceError))
            for one in texts[0].names()
        ]
        amounts = next(iter(numeric.values())).rows()
        np.add.at(found, (first.codes, np.array(place)[texts[0].codes]), amounts)
    else:
        for count, resource in enumerate(resources):
            name = next(iter(numeric)) if len(numeric) == len(resources) == 1 else resource
            if name not in numeric:
                raise TraceError(
                    f"{table.name}: must have a column {name!r} with the units of each team, got "
                    f"{', '.join(numeric)}. If {name!r} is a kind of work, name its column with --kind"
                )
            np.add.at(found[:, count], first.codes, numeric[name].rows())
    return dict(zip(names, found, strict=True))
