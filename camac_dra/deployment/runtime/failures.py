"""Errors of policies and of users' agents, in a form that can travel from an agent process."""

import traceback
from dataclasses import dataclass

from camac_dra.utils.upload.user_code import OWN_PACKAGE, error_location

_MAX_SUMMARY_LENGTH = 300


@dataclass
class Failure:
    """The first error of one type from one line, and how many there were in a decision."""

    summary: str  # one line
    traceback: str  # empty for an invalid action
    count: int = 0


def add_failure(failures: dict[str, Failure], agent_id: str, error: BaseException) -> None:
    """Count an error in ``failures``. Those of one type from one line share an entry, whatever their text."""
    location = error_location(error)
    kind = f"{type(error).__name__}{location}"
    if kind not in failures:
        text = " ".join(f"{type(error).__name__}: {error}".split())[:_MAX_SUMMARY_LENGTH]
        trace = user_traceback(error) if location else ""
        failures[kind] = Failure(f"{text}{location}, first in {agent_id}", trace)
    failures[kind].count += 1


def user_traceback(error: BaseException) -> str:
    """Return an error's traceback, without the frames of this package that lead to the user's code."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(str(OWN_PACKAGE)):
        frames = frames.tb_next
    return "".join(traceback.format_exception(type(error), error, frames)).rstrip()
