"""The command without arguments."""
