"""Errors, files, signals and the other helpers that every layer uses. Its public names load lazily."""

from camac_dra.utils.entry_points import lazy_names

__getattr__, __dir__, __all__ = lazy_names(
    __name__,
    {
        "config.config_loader": ["ConfigLoader", "EnvironmentValidator"],
        "reporting.reports": ["MetricsExporter", "Visualizer"],
        "tables.file_handler": ["DataLoader", "FileHandler"],
        "utils.errors": ["CamacError", "ConfigurationError"],
        "utils.logger": ["Logger"],
    },
)
