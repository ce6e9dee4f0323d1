"""Plans for a shop's orders, and the dispatching of a running shop."""
