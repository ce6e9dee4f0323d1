"""The command line: one module per command, with its options beside its handler.

Each command module defines ``COMMAND``, and `camac_dra.run` lists them. `options`, `session` and `output`
hold shared code. Torch, Ray, pandas and SciPy take seconds to load, so handlers import them lazily: this
keeps ``--help`` and errors about bad input fast.
"""
