"""The state of a process that a call into the package must leave as it was."""

import logging
import pickle
import random
from typing import Any

import numpy as np
import torch

from camac_dra.cluster.ray_session import NOISY_LOGGERS


def process_state() -> dict[str, Any]:
    return {
        "python": random.getstate(),
        "numpy": pickle.dumps(np.random.get_state()),  # noqa: NPY002
        "torch": torch.get_rng_state().tolist(),
        "threads": torch.get_num_threads(),
        "determinism": (torch.backends.cudnn.deterministic, torch.backends.cudnn.benchmark),
        "log level": logging.getLogger(NOISY_LOGGERS[0]).level,
    }
