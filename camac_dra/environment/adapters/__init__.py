"""Adapters that expose the environment through dict, PettingZoo and RLlib interfaces."""
