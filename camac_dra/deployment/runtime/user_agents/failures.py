"""Descriptions of the errors in a user's agents."""

from __future__ import annotations

import traceback

from camac_dra.deployment.runtime.user_agents.receipts import Failure
from camac_dra.utils.upload.user_code import OWN_PACKAGE

_MAX_SUMMARY_LENGTH = 300


def add_failure(failures: dict[str, Failure], agent_id: str, error: BaseException) -> None:
    """Count an error in ``failures``. Errors of one type from one line count as one, whatever their text."""
    frames = _frames_from_users_code(error)
    place = f" ({frames[-1].filename}, line {frames[-1].lineno})" if frames else ""
    kind = f"{type(error).__name__}{place}"
    if kind not in failures:
        text = " ".join(traceback.format_exception_only(error)[-1].split())
        text = text.removeprefix("camac_dra.utils.errors.")[:_MAX_SUMMARY_LENGTH]
        trace = "".join(traceback.format_exception(error)).rstrip() if frames else ""
        failures[kind] = Failure(f"{text}{place}, first in {agent_id}", trace)
    failures[kind].count += 1


def _frames_from_users_code(error: BaseException) -> list[traceback.FrameSummary]:
    frames = traceback.StackSummary.extract(traceback.walk_tb(error.__traceback__), lookup_lines=False)
    return [frame for frame in frames if not frame.filename.startswith(str(OWN_PACKAGE))]
