"""An old command that compiles only the simulators of ``plan``. See ``python -m camac_dra.precompile``."""

from camac_dra.apps.planning.precompile import precompile

if __name__ == "__main__":
    precompile()
