"""The HTML page of a shop's plan."""
