"""The file layer of every reader of tables: compression, workbooks, encodings, separators, decimal signs.

This package does not interpret columns. Import its modules directly, since they load pandas and PyArrow.
"""
