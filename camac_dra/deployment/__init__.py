"""Deployment of agents, which run on Ray actors and allocate the resources of a real or simulated system.

This package holds the decision loop, online learning, and the adapters (*plants*) for real systems.
"""
