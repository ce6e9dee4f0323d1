from .api import Run as Run
from .api import open_run as open_run
from .api import train as train

__version__: str
_IMPORT_TIME: float
