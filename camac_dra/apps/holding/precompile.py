"""Compilation of the replay ahead of its first use."""

import numpy as np

from camac_dra.apps.holding.jobs import job_records
from camac_dra.apps.holding.prices import HORIZON
from camac_dra.apps.holding.replay import Holder, replay


def precompile() -> None:
    """Fill Numba's cache by replaying one job."""
    job = job_records(team=0, size=1.0, submit=0.0, deadline=1.0)
    replay(job, runtime=np.ones(1), capacity=1.0, holder=Holder(0.0, np.ones((1, HORIZON))))
