"""Make `inspect.stack` fast in a process with thousands of modules."""

import inspect

GENERATED_FILES = ("<string>", "<frozen runpy>")  # of the outermost frames under xdist and ``python -m``


def skip_module_searches() -> None:
    """Keep `inspect.stack` from searching all modules for each frame's source.

    Each of RLlib's connectors reads the stack, so the search would add a second to every env runner.
    """
    inspect.modulesbyfile.update(dict.fromkeys(GENERATED_FILES, ""))
    inspect.stack.__defaults__ = (0,)  # lines of source per frame; RLlib reads only the frame's variables
