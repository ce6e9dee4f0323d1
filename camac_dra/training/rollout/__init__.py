"""Sampling of training fragments, in this process or in Ray actors."""
