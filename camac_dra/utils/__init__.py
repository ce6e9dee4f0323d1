"""Configuration, files, logging and statistics. This layer imports only `camac_dra.migrations`."""

from camac_dra.utils.config.config_loader import ConfigLoader, EnvironmentValidator
from camac_dra.utils.errors import CamacError, ConfigurationError
from camac_dra.utils.file_handler import DataLoader, FileHandler
from camac_dra.utils.logger import Logger
from camac_dra.utils.reporting.reports import MetricsExporter, Visualizer

__all__ = [
    "CamacError",
    "ConfigLoader",
    "ConfigurationError",
    "DataLoader",
    "EnvironmentValidator",
    "FileHandler",
    "Logger",
    "MetricsExporter",
    "Visualizer",
]
