"""CAMAC-DRA: multi-agent training and coordination for distributed resource allocation, on Ray."""

import time as _time

from camac_dra.migrations.stored_names import register_stored_names as _register_stored_names

_IMPORT_TIME = _time.time()  # source files that change later may differ from the loaded code

__version__ = "0.5.0"

_register_stored_names()
