"""Selection and repair of a table's rows."""
