"""Support for user-defined models and environments in a `Trainer`."""
