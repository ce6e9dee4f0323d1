"""The driver's side of a run's upload: this package, the user's folder and the data files.

It finds the paths in the settings (`named_paths`), selects files (`selection`), places them (`layout`), and
hands copies to Ray's runtime environment (`packing`). The workers' side is `camac_dra.utils.upload`.
"""
