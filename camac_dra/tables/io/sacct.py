"""Quote the users' own text in ``sacct --parsable`` output, which escapes neither "|" nor quotation marks."""

import re

_FREE_TEXT = rb"JobName|\w*Comment|Constraints|Extra|SubmitLine|WorkDir"


def quote_free_text(text: bytes) -> bytes:
    """Return ``sacct`` output as valid delimited text, and any other text unchanged.

    A line with surplus separators stays malformed if they could belong to fields that are not adjacent.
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
