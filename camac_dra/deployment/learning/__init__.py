"""Online learning, in which deployed agents keep training inside their Ray actors.

The updated policies are saved as checkpoints.
"""
