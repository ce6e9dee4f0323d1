"""Match an order table's headings with their roles, such as "Work centre" with machine.

A heading must match as a whole, apart from case, punctuation and a unit of time. Cells play no part.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache

from camac_dra.config.schema.base import SECONDS, shown
from camac_dra.tables.cells.headings import CAPITAL, unit_of_time
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.text.header import folded
from camac_dra.tables.text.layout import plain_heading
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError, did_you_mean, refuse_doubts

REQUIRED = ("order", "machine", "time")
MOMENTS = ("release", "due", "unavailable_until")  # dates, or times that count from time 0
UNKNOWN = "unknown"  # the role of a heading that suggests nothing
CONFIRMED = "!"  # after a heading in ``--columns``, it settles the doubts on that column's cells
DESCRIPTION = r"(?i)desc|operation|task|activity|process|text|bezeichnung"

_ID = "(id|no|nr|num|number|nummer|code|index|idx)?"
_ORDER = "(job|(work|production|prod|shop|manufacturing|job)?order|wo|(fertigungs)?auftrags?)"
_MACHINE = "(machine|maschine|resource|equipment)"
_CENTRE = "(workcent(er|re)|(work)?station|arbeitsplatz)"
_CHOICE = "(eligible|allowed|usable|candidate|compatible|capable|possible|available)"
_OPERATION = "(operation|oper|op|vorgangs?|arbeitsgang)"
_PLANNED = "(planned|standard|std|estimated|est|expected)?"
_WORK = "(processing|process|proc|run|operation|op|task|machine|machining|production|cycle|unit|piece)"
_PIECE = "(piece|pc|unit|part|item)"
_PRODUCT = r"products?|items?|parts?|articles?|materials?|sku|artikel\w*|routes?|routings?"
_PER_SEVERAL = r"(?i)(?:per|/)[ _]?(\d+(?:[,. ]000)?)[ _]?(?:pieces|pcs|units|parts|items)?"
_UNIT = r"(unit|uom)(ofmeas\w*)?"
_WHEN = "(date|time|datetime|at|by|on)?"
# The patterns of a role are in order of preference.
_USUAL = {
    "instance": ["instance"],
    "order": [_ORDER + _ID, f"{_ORDER}(name|s)"],
    "step": [
        f"({_OPERATION}|step|task|route|routing|process)(seq|sequence|order){_ID}",
        f"(route|routing|process)?step{_ID}|(seq|sequence){_ID}|{_OPERATION}(no|nr|num|number|index|idx)",
        f"{_OPERATION}(id|nummer)",
        _OPERATION,
        f"(task|stage|position){_ID}|({_OPERATION}|step)name",
    ],
    "machine": [
        f"({_CHOICE}|required|assigned)?{_MACHINE}{_ID}(s|options|list)?",
        f"{_MACHINE}name",
        f"{_CHOICE}?{_CENTRE}{_ID}s?",
        f"{_CENTRE}name",
    ],
    "time": [
        f"{_PLANNED}{_WORK}?(time|duration)s?(per{_PIECE})?|dauer|bearbeitungszeit",
        f"total{_WORK}?(time|duration)|hours|hrs|minutes|mins|seconds",
    ],
    "unit": ["(time|duration)(units?|uom)|zeiteinheit", "unit"],
    "setup_unit": [],  # see `_NEWER`
    "quantity": [f"{_ORDER}?(quantity|qty)|pieces|pcs|menge|stückzahl", "(lot|batch)(size|quantity|qty)"],
    "base_quantity": [],  # it must be named
    "setup": [f"{_PLANNED}(setup|changeover)(time|duration)?s?|rüstzeit"],
    "family": [f"setup(family|group|class){_ID}", f"(product|part|job)?family{_ID}"],
    "release": [f"{_ORDER}?(released?|ready|earlieststart){_WHEN}s?|freigabe", f"{_ORDER}?arrival{_WHEN}"],
    "due": [
        f"{_ORDER}?due{_WHEN}s?",
        f"({_ORDER}|delivery)?deadline{_WHEN}|(delivery|promised?|required|need(by)?)date|liefertermin",
    ],
    "weight": ["(job|tardiness|priority)?weights?"],
    "places": ["places", f"({_MACHINE}|{_CENTRE}|job)?slots|parallel({_MACHINE}s|slots|capacity)"],
    "status": [
        f"({_OPERATION}|step|task)?status|(is|op)?(done|finished|completed?)|erledigt",
        f"({_ORDER}|system)status",
    ],
    "predecessors": [],  # they can only be omitted
    "running": ["(is)?running"],
    "unavailable_until": ["(machine)?(unavailable|down)until"],
    "best_known": ["bestknown"],
    "optimal_start": ["optimalstart"],
}
# Patterns that rank last, and that stored runs of releases up to 0.5.0 do not know
_NEWER = {
    "time": ["(vorgabe|stück)zeit|tetime"],  # te and tr count only with a unit
    "setup": ["trtime"],
    "unit": [f"{_WORK}time{_UNIT}"],
    "setup_unit": [f"setup(time)?{_UNIT}"],
}
ROLES = tuple(_USUAL)
# Words that suggest a role in a heading that is not recognised. The first entry that fits decides.
_SUGGESTIONS = (
    ("predecessors", r"pred\w*ssors?|preds?|successors?|preced\w+|depend\w+|prerequisites?|vorgänger|parent"),
    (
        "predecessors",
        r"^(after|follows|requires|needs$|waits? for|blocked by|prev\w* (op\w*|step|order|job))",
    ),
    ("base_quantity", r"base (quantity|qty)|basismenge|cavit\w+|(pieces|pcs|parts) per (cycle|shot|run)"),
    ("", r"done|completed?(?! by)|scrap\w*|reject\w*|created|stamp|zone|lead|(order|entry) date|operators?"),
    ("", r"capacity (in )?(h|hrs?|hours|min|kg|t|l)"),
    ("", r"sales amount|amount (eur|usd)|thickness|set ?up sheet|parts list|updated|(print|invoice) date"),
    ("", r"rate|costs?|price|per (h|hr|hour|day|shift|week)"),
    ("places", r"(number|num|no) (of )?machines|machine (count|qty|quantity)"),
    ("quantity", r"qty|quantit\w+|\w*menge|anzahl|stk|losgr\w+|cantidad|^(ordered|cycles)$"),
    ("unit", r"uom|(?<!per )unit$|unit (of|code)|\w*einheit"),
    ("places", r"capacit\w+|places|slots|positions|racks|parallel|max load"),
    ("setup", r"(set|start) ?ups?|change ?overs?|rüst\w*|set (time|hours|hrs)|prep|prepar\w+|tear ?down"),
    ("release", r"(eck)?start\w*|release\w*|arriv\w*|availab\w*|ready|earliest|not before|material date"),
    ("due", r"ends?|finish\w*|dates?|due|deadline"),
    ("time", r"times?|durations?|\w*dauer|\w*zeit|h|hrs?|hours?|mins?|minute[ns]?|secs?|seconds?|days"),
    ("quantity", r"pieces|pcs|units|parts|count|amount|demand|batches|stück\w*|(lot|batch|order) size"),
    ("due", r"ship\w*|promis\w*|deliver\w*|need\w*|required|by|\w*termin|\w*datum"),
    ("machine", r"machines?|resources?|equipment|(work ?)?(cent(er|re)|station)"),
    ("step", r"operations?|oper|op|task|activity|process|descr?\w*|text|vorgang\w*|arbeitsgang|bezeichnung"),
    ("step", rf"{_PRODUCT}|notes?|comments?|remarks?|name|type|work"),
    ("time", r"estimated?|planned|budget(ed)?|standard|target|remaining|soll"),
)
_TIMED = ("time", "setup", *MOMENTS)  # their headings may state a unit
_OTHER_UNITS = {"m": SECONDS["min"], "d": SECONDS["d"], "w": SECONDS["w"], "weeks": SECONDS["w"]}
_MAX_LISTED = 30  # headings in a message
_SECOND_TABLE = (
    " If orders name a product, and its route stands in a second table, join the two first "
    "(docs/apps/orders.md, Routes in a second table)."
)


@dataclass
class Matching:
    """The index of each role's column, and notes on the choice."""

    indices: dict[str, int] = field(default_factory=dict)
    rivals: dict[int, str] = field(default_factory=dict)  # the role that each unused column suggests
    notes: list[str] = field(default_factory=list)
    guesses: list[str] = field(default_factory=list)  # a refusal for each role whose column is only likely


def match_columns(place: str, headings: Sequence[str], options: ReadOptions, hint: str = "") -> Matching:
    """Assign roles to the ``headings``, which are found at ``place``. Refusals end with the ``hint``.

    Of several or unusual candidates, the first is taken, so that the refusal can list the other doubts too.

    Raises:
        TraceError: the column of orders or machines, or a named one, is missing.
    """
    named = dict(options.columns)
    taken = {role: _find(place, headings, role, heading) for role, heading in named.items() if heading}
    free = (index for index in range(len(headings)) if index not in taken.values())
    usual = {index: _usual_role(headings[index], options.legacy) for index in free}
    matching = Matching(taken)
    for role in (role for role in ROLES if role not in named and options.supports(role)):
        ranks = {index: rank for index, (found, rank) in usual.items() if found == role}
        if role == "quantity" and options.plain and not is_per_piece(headings[taken.get("time", 0)]):
            continue
        if ranks:
            _choose(headings, role, ranks, options.plain, matching)
    rivals = {index: _suggested_role(headings[index]) for index in usual if headings[index]}
    if missing := [role for role in REQUIRED if role not in taken]:
        first = {"order" if role == UNKNOWN else role: index for index, role in reversed(rivals.items())}
        likely = {role: first[role] for role in missing} if first.keys() >= set(missing) else {}
        names = (
            f"{role}={shell.join([headings[likely[role]]]) if likely else 'HEADING'}" for role in missing
        )
        may_be_half = missing == ["machine", "time"] or any(_has_word(_PRODUCT, name) for name in headings)
        advice = _SECOND_TABLE if may_be_half else ""
        matching.guesses.append(
            f"{', '.join(missing)}, got {listed(headings)}. Each row must be one operation. Rename the "
            f"columns, or name them, as in --columns {','.join(names)}.{advice}"
        )
        taken |= likely
    matching.guesses = [f"{place}: the header must contain {guess}{hint}" for guess in matching.guesses]
    refuse_doubts(matching.guesses if options.live or not taken.keys() >= {"order", "machine"} else ())
    matching.rivals = {index: role for index, role in rivals.items() if index not in taken.values()}
    return matching


def role_of(heading: str, options: ReadOptions) -> str:
    """Return the role that a heading may have, or an empty string."""
    named = (role for role, name in options.columns if name and folded(_bare(name)) == folded(_bare(heading)))
    return next(named, "") or _usual_role(heading, options.legacy)[0]


def confirms(role: str, heading: str) -> bool:
    """Return whether ``--columns role=heading`` says more than where the column is."""
    return not heading or heading.endswith(CONFIRMED) or _usual_role(heading)[0] == role


def seconds_in(unit: str) -> float | None:
    """Return the length of a unit of time such as "h" or "Minutes", or None for any other text."""
    word = unit.casefold().rstrip(".")
    return (unit_of_time(word, 0.0) or _OTHER_UNITS.get(word)) if word.isalpha() else None


def unit_in(heading: str) -> float | None:
    """Return the length in seconds of the unit that a heading states, if any."""
    words = _words(heading)
    index = _unit_index(words)
    return None if index is None else seconds_in(words[index])


def is_per_piece(heading: str) -> bool:
    """Return whether a time's heading is like "Minutes per piece" or "Cycle time"."""
    return pieces_in(heading) > 1 or any(
        re.fullmatch(f"{_PIECE}|cycle|stückzeit|te", word) for word in _words(heading)
    )


def pieces_in(heading: str) -> int:
    """Return the number of pieces that a time is for, such as 100 for "Minutes per 100"."""
    return max(int(re.sub(r"\D", "", found[1])), 1) if (found := re.search(_PER_SEVERAL, heading)) else 1


def is_total(heading: str, legacy: bool = False) -> bool:
    """Return whether a time's heading is like "Total hours" or "Time per lot"."""
    heading = re.sub(_PER_SEVERAL, " ", heading) if legacy else heading
    return not ({"total", "lot", "batch"}.isdisjoint(_words(heading)) or is_per_piece(heading))


def is_plural(heading: str) -> bool:
    """Return whether a machine's heading announces lists, as "Machines" does."""
    return bool(re.search(f"^{_CHOICE}|(machine|resource|id|option)s$|list$", "".join(_words(heading))))


def offers_choice(heading: str) -> bool:
    """Return whether a machine's heading announces alternatives, as "Eligible machines" does."""
    return _has_word(f"{_CHOICE}|options|alternatives?", heading)


def columns_flag(role: str, heading: str = "") -> str:
    """Return the command-line option that gives a column a role, or that omits the role."""
    return f"--columns {role}={shell.join([heading]) if heading else ''}"


def listed(headings: Sequence[str]) -> str:
    """Format headings for a message."""
    return abridge(map(shown, headings), most=_MAX_LISTED)


def _find(place: str, headings: Sequence[str], role: str, heading: str) -> int:
    by_index = dict(enumerate(headings))
    spellings = (heading, heading.removesuffix(CONFIRMED), _bare(heading))
    found = next(filter(None, (_spelled(name, by_index) for name in spellings)), [])
    if len(found) != 1:
        raise TraceError(
            f"{place}: {columns_flag(role, heading)} must name exactly one of {listed(headings)}."
            + ("" if found else did_you_mean(heading, headings))
        )
    return found[0]


def _bare(heading: str) -> str:
    """Return a heading of ``--columns`` without a unit that the user may have added, as in "Setup (min)"."""
    heading = heading.removesuffix(CONFIRMED)
    name, _, unit = heading.rpartition(" (")
    return name if name and unit_in(f"in {unit}") else heading


def _spelled(name: str, headings: dict[int, str]) -> list[int]:
    """Return the indices of the headings that equal ``name``, or else of those that do once folded."""
    exact = [index for index, heading in headings.items() if heading == name]
    return exact or [index for index, heading in headings.items() if folded(heading) == folded(name)]


def _choose(
    headings: Sequence[str], role: str, ranks: dict[int, int], plain: bool, matching: Matching
) -> None:
    """Add the best of a role's candidates to ``matching``. ``ranks`` maps their indices to their ranks."""
    is_standard = set(REQUIRED) <= set(map(folded, headings))
    best = [index for index, rank in ranks.items() if rank == min(ranks.values())]
    chosen = best
    if role != "unit" and (is_standard or role not in REQUIRED):  # beside "Job", "Order" may be the step
        chosen = _spelled(role, {index: headings[index] for index in ranks}) or best
    if plain and is_standard and role not in REQUIRED:  # such a table is complete without a doubtful column
        is_vague = role == "step" and ranks[chosen[0]] == len(_USUAL[role]) - 1
        chosen = [] if is_vague or (role == "step" and len(chosen) > 1) else chosen[:1]
    if len(chosen) > 1 and role in ("places", "status"):
        return  # their cells are checked later
    if len(chosen) > 1:
        distinct = (headings[index] for index in chosen[:_MAX_LISTED] if headings.count(headings[index]) == 1)
        remedies = ["Remove or rename one", *(f"pass {columns_flag(role, name)}" for name in distinct)]
        matching.guesses.append(f"{role} exactly once. {', or '.join(remedies)}.")
    if chosen:
        matching.indices[role] = chosen[0]
    is_checked_later = role in ("time", "setup", "quantity")  # with their cells
    if not is_checked_later and (rivals := [headings[index] for index in best if index not in chosen]):
        matching.notes.append(f"If {shown(rivals[0])} is the {role}, pass {columns_flag(role, rivals[0])}.")


@lru_cache(2**12)
def _usual_role(heading: str, legacy: bool = False) -> tuple[str, int]:
    """Return a heading's role, or an empty string, and the index of the pattern that it matches."""
    words = _words(heading if legacy else re.sub(_PER_SEVERAL, " per piece ", heading))
    if legacy and re.fullmatch(f"({_MACHINE}|{_CENTRE}|job)?capacity", "".join(words)):
        return "places", 1
    spellings: list[tuple[str, Sequence[str]]] = [("".join(words), ROLES)]
    if (index := _unit_index(words)) is not None and len(words) > 1:
        before = "".join(word for word in words[:index] if word != "in")
        after = "".join(words[index + 1 :])
        spellings += [(before + after, _TIMED), (f"{before}time{after}", _TIMED)]  # "Run hours" is a run time
    for spelling, roles in spellings:
        for role in roles:
            for rank, pattern in enumerate(_USUAL[role] + ([] if legacy else _NEWER.get(role, []))):
                if re.fullmatch(pattern, spelling):
                    return role, rank
    return "", 0


def _suggested_role(heading: str) -> str:
    """Return the role that an unused heading suggests, or an empty string if it is of no concern."""
    suggested = (role for role, pattern in _SUGGESTIONS if _has_word(pattern, heading))
    return _usual_role(heading)[0] or next(suggested, UNKNOWN)


def _has_word(pattern: str, heading: str) -> bool:
    return bool(re.search(rf"\b({pattern})\b", " ".join(_words(heading))))


def _words(heading: str) -> list[str]:
    """Split a heading into lower-case words. Numbers count too, since "Machine 2" is not "Machine"."""
    text = re.sub(CAPITAL, " ", plain_heading(heading)).casefold()
    text = re.sub(f"/ ?(?={_PIECE})", " per ", text)
    text = re.sub(f"^{_PIECE} ?/", r"\1 per ", text)  # a rate, as in "Unit/hour", is no time
    text = re.sub(r"h+\]?:m+(in)?(:ss)?", "h", text)
    return re.findall(r"[^\W_]+", re.sub(r"m+(in)?:s+(ec)?", "min", text))


def _unit_index(words: Sequence[str]) -> int | None:
    for index in reversed(range(len(words))):
        is_minimum = words[index] == "min" and not {"time", "duration"}.isdisjoint(words[index:])
        is_initial = index == 0 and len(words[0]) == 1  # as in the symbol d_j
        if seconds_in(words[index]) and not (is_minimum or is_initial):
            return index
    return None
