"""The decision problem as others expect it: dicts, PettingZoo and RLlib."""
