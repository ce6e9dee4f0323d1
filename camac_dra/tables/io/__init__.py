"""Reading files into cells of text."""
