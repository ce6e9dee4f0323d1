"""Baselines that are computed during training, and their cache."""
