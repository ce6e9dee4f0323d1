"""Low-level reading of table files: compression, workbooks, encodings, separators and decimal signs.

All table readers build on this package, which does not interpret the meaning of columns. Import the
submodules directly. They are not imported here, because they load pandas and PyArrow.
"""
