"""Errors, files, signals and the other helpers that every layer uses. Its public names load lazily."""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach(
    "camac_dra",
    submod_attrs={
        "config.config_loader": ["ConfigLoader", "EnvironmentValidator"],
        "reporting.reports": ["MetricsExporter", "Visualizer"],
        "tables.file_handler": ["DataLoader", "FileHandler"],
        "utils.errors": ["CamacError", "ConfigurationError"],
        "utils.logger": ["Logger"],
    },
)
