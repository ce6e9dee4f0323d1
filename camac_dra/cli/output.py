"""Helpers that tell the user where results are stored, and that format shell commands for the user to run."""

import re
import socket
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from textwrap import fill

from camac_dra.config.command_line import module_command
from camac_dra.utils.urls import redact

_WEB_ADDRESS = re.compile(r"(?i)([\w.-]+[=:])*https?://")  # also --price=URL and kubernetes:URL


def print_location(folder: Path, url: str | None = None) -> None:
    """Print the path of the results with its host, since the user may be reading on another machine."""
    if url is not None:
        print(f"Stored:      {url}")
    print(f"Results:     {socket.gethostname()}:{folder.resolve()}")


def print_sentences(label: str, sentences: Iterable[str]) -> None:
    """Print a paragraph for each sentence, beside one ``label``."""
    for index, sentence in enumerate(sentences):
        indent = ("" if index else label).ljust(13)
        text = fill(sentence, 80, initial_indent=indent, subsequent_indent=" " * 13, break_on_hyphens=False)
        print(text, flush=True)


def training_entry(caveats: Sequence[str]) -> dict[str, Sequence[str]]:
    """Return the entry of a JSON result for the ``caveats`` about the agents' training, if there are any."""
    return {"training_caveats": caveats} if caveats else {}


def curves_command(run: Path) -> str:
    """Return a shell command that opens a run's training curves in TensorBoard."""
    return module_command("tensorboard.main", "--logdir", run)


def format_command(*arguments: object) -> str:
    """Return a ``python -m camac_dra.run`` command with these arguments, ready to paste into a shell."""
    return module_command("camac_dra.run", *arguments)


def current_command() -> str:
    """Return the shell command that started this process, without the keys that its URLs may hold."""
    return format_command(*(redact(word) if _WEB_ADDRESS.match(word) else word for word in sys.argv[1:]))
