"""The command-line interface. Each command has one module, which holds its options and its handler.

Each command module defines ``COMMAND``, and `camac_dra.run` lists all the commands. The modules `options`,
`session` and `output` hold shared code. The applications' commands are in their own ``cli`` packages.

Torch, Ray, pandas and SciPy take seconds to load, so the handlers import these libraries lazily. As a
result, ``--help`` and errors about bad input appear quickly.
"""
