"""A short summary of how a table was read, for the user to check."""

from collections.abc import Sequence

import numpy as np

from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.inference.steps import Form, format_step

_WIDEST = 30  # characters to which column names are padded, at most
_LISTED = 12  # up to this many names are all shown; a longer list is cut to half as many
_OTHER_COLUMN = "Not your teams? --agent COLUMN selects another column; --agent none makes all rows one team."
_FEWER_COLUMNS = "Every column counts as a team. To use only some of them, pass --amount COLUMN,COLUMN."


def summary(demand: Demand, roles: Roles, form: Form, end: Sequence[str]) -> list[str]:
    """Return summary lines that show which columns were read as the time, agent, resource and amount.

    Each line also describes the data in those columns. ``end`` names the end or duration columns.
    """
    lines = [
        ("when", abridge(roles.when.names, " and "), _describe_time(demand, roles, end)),
        ("who", roles.agent.name if roles.agent else "each column", _describe_agents(demand)),
    ]
    if len(demand.agents) > 1:
        lines.append(("", "", _OTHER_COLUMN if roles.agent else _FEWER_COLUMNS))
    if len(demand.resources) > 1:
        source = roles.resource.name if roles.resource else "each column"
        lines.append(("what", source, abridge(demand.resources, most=_LISTED)))
    means = demand.amounts.sum(axis=1).mean(axis=0)  # (R,)
    mean = abridge(map(_format_amount, means), "; ")  # commas separate thousands
    how_much = form.value.format(mean=mean, step=format_step(demand.step_seconds))
    lines.append(("how much", abridge([one.name for one in roles.amounts]), how_much))
    width = min(_WIDEST, max(len(columns) for _, columns, _ in lines))
    formatted = [f"{role:10}{columns:{width}}  {description}" for role, columns, description in lines]
    unused = [f"{name} ({why})" for name, why in roles.unused.items()]
    return formatted + [f"{'not used':10}{abridge(unused, most=12)}"] * bool(unused)


def _describe_time(demand: Demand, roles: Roles, end: Sequence[str]) -> str:
    """Describe the time range, the steps and any columns of end times or durations, for the user."""
    length = format_step(demand.step_seconds)
    midnight = "T00:00:00" if length.endswith(("day", "days")) else ":00"
    first, last = (time.removesuffix(midnight).replace("T", " ") for time in demand.period)
    every = f", one every {length}" * (demand.step_seconds is not None)
    note = roles.when.note and f" ({roles.when.note})"
    if end == roles.when.end and end:
        note += f"; rows end at {abridge(end, ' and ')}"
    elif end:
        note += f"; rows last for {' / '.join(end)}"
    if demand.jobs is not None and demand.jobs.limit_column is not None:
        note += f", with a time limit in {demand.jobs.limit_column}"
    return f"{first} to {last}, {len(demand.times):,} steps{every}{note}"


def _describe_agents(demand: Demand) -> str:
    """Describe each agent's share of the demand, averaged over the resources, largest share first."""
    if len(demand.agents) == 1:
        return demand.agents[0]
    totals = demand.amounts.sum(axis=0)  # (N, R)
    totals = totals[:, totals.any(axis=0)]
    shares = (totals / totals.sum(axis=0)).mean(axis=1)
    order = np.argsort(-shares, kind="stable")
    listed = len(order) if len(order) <= _LISTED else _LISTED // 2
    top = ", ".join(
        f"{_format_name(demand.agents[agent])} {_format_percent(shares[agent])}" for agent in order[:listed]
    )
    rest = order[listed:]
    return f"{top}, and {len(rest):,} more with {_format_percent(shares[rest].sum())}" if len(rest) else top


def _format_name(agent: str) -> str:
    """Put quotes around a numeric agent name, to set it apart from the percentage printed after it."""
    return repr(agent) if agent.isdecimal() else agent


def _format_percent(share: float) -> str:
    if 0.0 < share < 0.001:
        return "<0.1 %"
    return f"{100.0 * share:.1f} %" if 0.0 < share < 0.01 or 0.99 < share < 1.0 else f"{100.0 * share:.0f} %"


def _format_amount(value: float) -> str:
    return f"{value:,.0f}" if value >= 999.5 else f"{value:.3g}"
