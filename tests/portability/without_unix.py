"""A program that uses the package with the Unix-only parts of the standard library hidden from it.

Other libraries still see those parts, since they check the platform first. It writes to the current folder.
"""

import builtins
import importlib
import pkgutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

MODULES = {"fcntl", "grp", "posix", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"}
NAMES = {
    "os": """O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK WNOHANG chown fchmod fdatasync fork getegid geteuid
        getgid getloadavg getpgid getuid getxattr killpg lockf memfd_create mkfifo nice pread pwrite
        register_at_fork removexattr sched_getaffinity sched_setaffinity setpgid setsid setxattr statvfs sync
        sysconf uname wait wait4""".split(),
    "signal": """SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGTSTP SIGUSR1 SIGUSR2
        SIGWINCH alarm pause pthread_kill pthread_sigmask setitimer siginterrupt""".split(),
    "socket": ["AF_UNIX"],
    "select": ["epoll", "poll"],
    "time": ["clock_gettime", "tzset"],
}
LONGEST_WAIT = 4_294_967.0  # seconds: threading.TIMEOUT_MAX on Windows
REPLACED = {
    "threading": {"TIMEOUT_MAX": LONGEST_WAIT},
    "time": {"monotonic": lambda: float(int(time.monotonic()))},  # coarser still than Windows' 16 ms
}
real_import = builtins.__import__


class WindowsModule(ModuleType):
    """A copy of a module with only the names that exist on Windows."""

    def __init__(self, module: ModuleType) -> None:
        super().__init__(module.__name__)
        vars(self).update(vars(module), **REPLACED.get(module.__name__, {}))
        for name in NAMES.get(module.__name__, ()):
            vars(self).pop(name, None)


def import_without_unix(name: str, scope: Any = None, *rest: Any, **more: Any) -> ModuleType:
    if not (scope or {}).get("__name__", "").startswith("camac_dra"):
        return real_import(name, scope, *rest, **more)
    if name in MODULES:
        raise ModuleNotFoundError(f"{scope['__name__']} imports {name}")
    module = real_import(name, scope, *rest, **more)
    return WindowsModule(module) if name in NAMES or name in REPLACED else module


def import_every_module() -> None:
    import camac_dra

    for module in pkgutil.walk_packages(camac_dra.__path__, "camac_dra."):
        importlib.import_module(module.name)


def train_and_resume() -> None:
    from camac_dra.run import main

    options = ["--config", "test", "--training.name", "run", "--training.evaluation_episodes", "1"]
    assert main([*options, "--training.num_episodes", "8", "--training.report", "false"]) == 0
    assert main(["resume", "runs/run", "--training.num_episodes", "16"]) == 0


def reopen_a_journal() -> None:
    from camac_dra.coordination import MessageBus

    with MessageBus(backend="local", journal="journal") as bus:
        bus.register("b")
        bus.send("a", "b", {"n": 1})
    with MessageBus(backend="local", journal="journal") as bus:
        assert bus.receive("b")["n"] == 1


def wait_without_limit() -> None:
    from camac_dra.coordination import MessageBus

    real_wait = threading.Condition.wait

    def wait(self: threading.Condition, timeout: float | None = None) -> bool:
        assert timeout is None or timeout <= LONGEST_WAIT, "Windows raises OverflowError"
        return real_wait(self, timeout)

    threading.Condition.wait = wait
    with MessageBus(backend="local") as bus:
        bus.register("b")
        threading.Timer(0.2, bus.send, ("a", "b", {"n": 1})).start()
        assert bus.receive("b", timeout=1e12)["n"] == 1
    threading.Condition.wait = real_wait


def plan() -> None:
    from camac_dra.run import main

    days = [f"2025-01-{day:02d},{team},{day % 5}" for day in range(1, 29) for team in ("Łódź", "東京")]
    Path("demand.csv").write_text("\n".join(["date,team,gpus", *days]), encoding="utf-8")
    assert main(["plan", "demand.csv"]) == 0


STEPS: list[Callable[[], None]] = [
    import_every_module,
    train_and_resume,
    reopen_a_journal,
    wait_without_limit,
    plan,
]

if __name__ == "__main__":
    builtins.__import__ = import_without_unix
    for step in STEPS:
        step()
        print("passed:", step.__name__)
