"""Policy evaluation: held-out episodes, comparison with heuristics and the optimum, and reports."""
