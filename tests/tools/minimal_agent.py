"""Run Ray's dashboard agent, whose command line follows, without its modules. A raylet needs an agent."""

import runpy
import sys
from unittest.mock import patch

if __name__ == "__main__":
    sys.argv = [*sys.argv[1:], "--minimal"]
    with patch("ray.dashboard.utils.get_all_modules", return_value=[]):
        runpy.run_path(sys.argv[0], run_name="__main__")
