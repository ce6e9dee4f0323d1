"""The file layer of every reader of tables: compression, workbooks, encodings, separators, decimal signs.

Nothing here knows what a column means. Import the modules themselves: they load pandas and PyArrow.
"""
