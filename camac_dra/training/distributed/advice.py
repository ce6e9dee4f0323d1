"""Advice for a run whose workers spend much of their time on exchanges."""

from collections.abc import Iterable

from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.distributed.group import ExchangeCost

MIN_SECONDS = 10.0  # of training, before the exchanges' share of the time is judged
MAX_SHARE = 0.2  # more always causes advice
# More causes advice if minibatches can grow. That saves several times the exchanges' share, because every
# worker also repeats each minibatch's optimiser step and the overhead of its operations.
NOTABLE_SHARE = 0.02
GROWTH_FACTORS = (4, 2)  # of the minibatches, in order of preference
# What must remain with larger minibatches. Their quality is not measured below these numbers.
MIN_GRADIENT_STEPS = 96  # per iteration
MIN_MINIBATCHES = 24  # per epoch


class ExchangeAdvisor:
    """Adds up the time of a run's exchanges, and names one setting to change if they take too much of it."""

    def __init__(self, learner: Learner) -> None:
        self._learner = learner
        self._seconds = 0.0
        self._exchange_seconds = 0.0
        self._has_advised = False

    def record(self, seconds: float, costs: Iterable[ExchangeCost]) -> str | None:
        """Add an iteration that took ``seconds``, with each worker's cost. Return advice at most once.

        Only the lowest cost counts, because the others include the wait for a slower worker.
        """
        cost = min(costs, key=lambda each: each.seconds)
        self._seconds += seconds
        self._exchange_seconds += cost.seconds
        if self._has_advised or self._seconds < MIN_SECONDS:
            return None
        share = self._exchange_seconds / self._seconds
        batch_size = self._larger_batch_size(cost.reductions)
        if batch_size is not None and share > NOTABLE_SHARE:
            remedy = (
                f"Each of an iteration's {cost.reductions} minibatches also has a fixed cost, which workers "
                f"cannot divide. To train faster, set training.batch_size to {batch_size}, and check "
                "that the score holds"
            )
        elif share > MAX_SHARE:
            remedy = "For more throughput, set training.num_workers to 0 and train one seed on each core"
        else:
            return None
        self._has_advised = True
        return f"Exchanges between the workers take {share:.0%} of the training time. {remedy}"

    def _larger_batch_size(self, gradient_steps: int) -> int | None:
        """Return a larger batch size that leaves enough of an iteration's ``gradient_steps``, if any does."""
        learner = self._learner
        if not isinstance(learner, PPO):  # the steps of the others need not fall as their minibatches grow
            return None
        needed = max(MIN_GRADIENT_STEPS, MIN_MINIBATCHES * learner.num_epochs)
        for factor in GROWTH_FACTORS:
            if gradient_steps >= factor * needed:
                return factor * learner.config.training.batch_size
        return None
