"""Two third-party simulators as examples, with their rules and configurations."""
