"""The boundary between a script or a notebook and this package."""

from collections.abc import Iterator
from contextlib import contextmanager

from camac_dra.utils.advice import advising_python
from camac_dra.utils.exits import reporting_exits
from camac_dra.utils.process_state import preserved_process


@contextmanager
def python_call() -> Iterator[None]:
    """Decorate a public function that trains, loads or runs agents. `run_command` does this for commands.

    The caller's process is restored, also after an error. An exit in the user's code raises `ExitError`.
    Errors, warnings and notes name arguments and settings instead of flags.
    """
    with preserved_process(), advising_python(), reporting_exits():
        yield
