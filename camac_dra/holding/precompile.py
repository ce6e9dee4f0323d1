"""Compile the simulators and the policy ahead of their use: ``python -m camac_dra.holding.precompile``."""

from __future__ import annotations

import numpy as np

from camac_dra.holding.jobs import job_records
from camac_dra.holding.prices import HORIZON
from camac_dra.holding.replay import Holder, replay
from camac_dra.planning.precompile import precompile

if __name__ == "__main__":
    precompile()
    job = job_records(team=0, size=1.0, submit=0.0, deadline=1.0)
    replay(job, runtime=np.ones(1), capacity=1.0, holder=Holder(0.0, np.ones((1, HORIZON))))
