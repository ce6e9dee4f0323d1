"""Application scenarios, one class each: dynamics, baselines and, if known, the optimal plan."""
