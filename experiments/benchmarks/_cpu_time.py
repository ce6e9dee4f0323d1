"""The CPU time of a benchmark and of the processes that it started."""

import time

import psutil


def cpu_seconds() -> float:
    """Return the CPU time of this process and its living children, including Ray's."""
    children = psutil.Process().children(recursive=True)
    return time.process_time() + sum(sum(child.cpu_times()[:2]) for child in children)
