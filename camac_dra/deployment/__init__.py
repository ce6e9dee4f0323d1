"""Deployment of agents: the decision loop on Ray actors, online learning, and the controlled plants."""
