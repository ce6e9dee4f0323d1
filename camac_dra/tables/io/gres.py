"""Count GPUs in Slurm's lists of resources, whose spelling depends on the command and the version."""

import re

_GPUS = re.compile(r"(?:gres[:/])?gpu(?::[^=]+?)??(?:[:=](\d+))?")


def count_gpus(resources: str) -> int:
    """Add up entries such as ``gres:gpu``, ``gres/gpu:a100=2`` and ``gpu:v100:4(S:0-1)``."""
    entries = re.sub(r"\(.*?\)", "", resources).split(",")
    return sum(int(match[1] or 1) for match in map(_GPUS.fullmatch, entries) if match)
