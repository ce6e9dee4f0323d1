"""Agents at work: the decision loop on Ray actors, online learning, and the plants that agents control."""
