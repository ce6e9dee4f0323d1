"""Online learning: updates inside the agent actors, and checkpoints of the results."""
