"""Five moving phones choose among three cells, in mobile-env (Schneider et al. 2022). See cells.yaml."""

from collections import Counter
from typing import Any

import numpy as np
from mobile_env.core.channels import OkumuraHata
from mobile_env.handlers.multi_agent import MComMAHandler
from mobile_env.scenarios.small import MComSmall
from mobile_env.wrappers.multi_agent import RLlibMAWrapper

_LOSSES: dict[tuple[int, int, int], float] = {}  # dB, by cell and position


class CachedChannel(OkumuraHata):
    """The same path losses, computed once for each square metre. They are most of a step's time."""

    def power_loss(self, bs: Any, ue: Any) -> float:
        """Return the loss in dB."""
        key = bs.bs_id, int(ue.x), int(ue.y)  # mobile-env cuts positions to whole metres
        if key not in _LOSSES:
            _LOSSES[key] = super().power_loss(bs, ue)
        return _LOSSES[key]


class MarginalUtility(MComMAHandler):
    """Pays a phone its utility, less what its connections cost the others: a difference reward.

    The original reward ranks policies differently from the mean utility, which is mobile-env's own metric.
    """

    @classmethod
    def reward(cls, env: Any) -> dict[int, float]:
        """Return the rewards by phone."""
        rewards = {}
        for phone in env.active:
            rates: Counter[Any] = Counter()  # of the others, if this phone left its cells
            for cell, users in env.connections.items():
                for other in users - {phone}:
                    rates[other] += env.datarates[cell, other] * len(users) / len(users - {phone})
            cost = sum(
                env.utility.scale(env.utility.utility(rate)) - env.utilities[other]
                for other, rate in rates.items()
                if rate != env.macro[other]
            )
            rewards[phone.ue_id] = env.utilities[phone] - cost
        return rewards


class Cells(RLlibMAWrapper):
    """``mobile-small-ma-v0`` as RLlib's ``MultiAgentEnv``. Action c + 1 connects or drops cell c; 0 waits."""

    def __init__(self, config: Any = None) -> None:
        super().__init__(MComSmall({"handler": MarginalUtility, "channel": CachedChannel}))

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        """Place the phones at random."""
        if seed is not None:  # mobile-env ignores it, so all instances would play the same episodes
            self.env.movement.rng = np.random.default_rng(seed)
        return super().reset(seed=seed, options=options)
