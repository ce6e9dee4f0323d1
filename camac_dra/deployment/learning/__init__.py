"""Learning in place: updates inside the agents' actors, and the checkpoints that keep their results."""
