"""Distribution of evaluation jobs over workers."""
