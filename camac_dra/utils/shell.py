"""Quoting for printed commands, so that they can be pasted into this system's shell."""

import re
import shlex
import sys
from collections.abc import Iterable


def quote(word: str) -> str:
    """Quote a string as a single shell argument."""
    return _quote_for_windows(word) if sys.platform == "win32" else shlex.quote(word)


def join(words: Iterable[str]) -> str:
    """Quote arguments and join them into a command line."""
    return " ".join(map(quote, words))


def line_break(indent: str) -> str:
    """Return a shell line continuation followed by ``indent``.

    On Windows, return a single space instead, because Windows shells have no common continuation syntax.
    """
    return " " if sys.platform == "win32" else f" \\\n{indent}"


def _quote_for_windows(word: str) -> str:
    """Quote an argument for cmd.exe, which does not support single quotes.

    Unlike ``subprocess.list2cmdline``, this function also quotes arguments that contain ``&``.
    """
    if re.fullmatch(r"[\w+=:./\\~-]+", word):
        return word
    escaped = re.sub(r'(\\+)(?="|\Z)', r"\1\1", word)  # backslashes escape only before a quote
    return '"' + escaped.replace('"', '""') + '"'
