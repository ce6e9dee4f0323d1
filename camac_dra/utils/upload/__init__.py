"""What a run sends to a cluster: this package, the user's folder and the data files.

The driver finds the user's code (`user_code`) and the paths in the settings (`named_paths`), selects files
(`selection`) and hands copies to Ray's runtime environment (`packing`). Workers read the `manifest`.
"""
