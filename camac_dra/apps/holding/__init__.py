"""Holding of whole jobs until prices are low: the policy, its replay on a log, and its deployment."""
