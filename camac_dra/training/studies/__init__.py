"""Studies over many runs: hyperparameter search, and benchmarks across scenarios and seeds."""
