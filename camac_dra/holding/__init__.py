"""Holding of whole jobs until prices are low: the policy, and its replay on a job log."""
