"""The applications on top of the core: `shop`, `carbon`, `holding` and `planning`.

The core imports none of them. It reaches their commands by the names in `camac_dra.utils.applications`.
"""
