"""The decision loop for agents that run as Ray actors, with supervision, fault injection and metrics."""
