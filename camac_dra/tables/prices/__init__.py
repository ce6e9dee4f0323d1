"""Price tables, and their alignment with the steps of the demand."""
