"""Make `inspect.stack` fast in a process with thousands of modules."""

import inspect

GENERATED_FILES = ("<string>", "<frozen runpy>")  # of the outermost frames under xdist and ``python -m``


def cache_frames_without_a_file() -> None:
    """Record that these frames have no module, which `inspect` otherwise searches for on every call.

    Each of RLlib's connectors reads the stack, so the search would add a second to every env runner.
    """
    inspect.modulesbyfile.update(dict.fromkeys(GENERATED_FILES, ""))
