"""The quirks of Slurm's text output."""

import re

_FREE_TEXT = rb"JobName|\w*Comment|Constraints|Extra|SubmitLine|WorkDir"
_GPUS = re.compile(r"(?:gres[:/])?gpu(?::[^=]+?)??(?:[:=](\d+))?")


def quote_free_text(text: bytes) -> bytes:
    """Return ``sacct`` output as valid delimited text, and any other text unchanged.

    ``sacct --parsable`` escapes neither "|" nor quotation marks in the users' own text. A line with surplus
    separators stays malformed if they could belong to fields that are not adjacent.
    """
    header = text[: text.find(b"\n") + 1]
    names = header.rstrip().split(b"|")
    free = [index for index, name in enumerate(names) if re.fullmatch(_FREE_TEXT, name)]
    if not free or not re.search(rb"CPUS|Nodes|TRES", header):
        return text
    adjacent = free[-1] - free[0] < len(free)

    def quote(line: bytes) -> bytes:
        surplus = line.count(b"|") + 1 - len(names)
        if surplus < 0 or (surplus and not adjacent):
            return line.replace(b'"', b"")
        if not surplus and b'"' not in line:
            return line
        cells = line.split(b"|")
        split = slice(free[0], free[0] + surplus + 1)
        cells[split] = [b"|".join(cells[split])]
        for index in free:
            cells[index] = b'"' + cells[index].replace(b'"', b'""') + b'"'
        return b"|".join(cells)

    return b"\n".join(map(quote, text.split(b"\n")))


def count_gpus(resources: str) -> int:
    """Add up GPUs in any version's spelling: ``gres:gpu``, ``gres/gpu:a100=2`` or ``gpu:v100:4(S:0-1)``."""
    entries = re.sub(r"\(.*?\)", "", resources).split(",")
    return sum(int(match[1] or 1) for match in map(_GPUS.fullmatch, entries) if match)
