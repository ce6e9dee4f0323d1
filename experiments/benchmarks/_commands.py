"""Time and memory of a whole command."""

import os
import subprocess
import sys
import time


def measure_command(*arguments: object) -> dict[str, float]:
    """Run ``camac_dra.run`` in a separate process. Its peak memory starts at that of this one."""
    command = [sys.executable, "-m", "camac_dra.run", *map(str, arguments)]
    started = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise subprocess.CalledProcessError(os.waitstatus_to_exitcode(status), command)
    return {
        "seconds": time.perf_counter() - started,
        "CPU seconds": usage.ru_utime + usage.ru_stime,
        "peak MB": usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 1e6,
    }
