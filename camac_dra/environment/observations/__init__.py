"""Agents' observations of their own state, their neighbours and the market."""
