"""A run's upload to a cluster: this package, the user's folder and the data files.

The driver finds the user's code (`user_code`) and the paths in the settings (`named_paths`), selects files
(`selection`) and places them (`layout`). `utils.cluster.packing` hands copies to Ray's runtime environment.
Workers find or check each path (`local_files`) by the driver's `manifest`.
"""
