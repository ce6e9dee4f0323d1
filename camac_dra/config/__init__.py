"""Loading and validation of configurations; the settings are declared in `schema`."""
