"""The job shop of ``--config job_shop``: its dynamics, its features and its tabu search."""
