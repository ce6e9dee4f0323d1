"""``python -m camac_dra.utils``, which validates configuration files and lists the settings."""

import sys

from camac_dra.utils.entry_points import load_entry_point

if __name__ == "__main__":
    sys.exit(load_entry_point("config_commands")())
