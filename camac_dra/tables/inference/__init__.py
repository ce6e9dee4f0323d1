"""Inference of the columns' roles: time, agent, resource and amount."""
