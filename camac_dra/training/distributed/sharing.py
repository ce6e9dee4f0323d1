"""The three ways in which workers share learning: by scores, by gradients, or by policy."""

from collections.abc import Iterable, Sequence

import numpy as np
import torch
from numpy.typing import ArrayLike

from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.algorithms.optimization import in_layout_of
from camac_dra.training.algorithms.peers import Columns, Peers
from camac_dra.training.distributed.group import Group


class SharedScores(Peers):
    """Workers that exchange only statistics, from which each of them computes the same update."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.workers = group.size

    def gather(self, values: ArrayLike) -> np.ndarray:
        """Return the ``values`` of all workers as float64 (W, ...)."""
        return self._group.all_gather(torch.from_numpy(np.array(values, np.float64))).numpy()

    def pool_statistics(self, by_policy: dict[str, Columns]) -> dict[str, list[Columns]]:
        """Return every worker's statistics for all policies."""
        received = self._group.all_to_all([by_policy] * self.workers)
        return {name: [message[name] for message in received] for name in by_policy}

    def out_of_time(self) -> bool:
        """Return False: an update is a single step, which all workers must take."""
        return False


class SharedGradients(SharedScores):
    """Replicas of one policy, which keep their own rows and average the gradient of every minibatch."""

    def __init__(self, group: Group) -> None:
        super().__init__(group)
        self.replicas = group.size
        self._out_of_time = False

    def average_gradients(self, parameters: Sequence[torch.Tensor], rows: int) -> bool:
        """Replace gradients by their mean over all replicas' rows, and return whether there were any rows.

        The same all-reduce tells the replicas whether one of them has reached the time limit.
        """
        gradients = [torch.zeros_like(p) if p.grad is None else p.grad for p in parameters]
        flags = [*(p.grad is not None for p in parameters), rows, Peers.out_of_time(self)]
        flat = torch.cat([*(gradient.flatten() for gradient in gradients), torch.tensor(flags).float()])
        sums, flag_sums = flat.split([len(flat) - len(flags), len(flags)])
        sums.mul_(rows)
        self._group.all_reduce(flat)
        *used, total_rows, late = flag_sums.tolist()
        self._out_of_time = late > 0
        means = sums.div_(max(total_rows, 1.0)).split([p.numel() for p in parameters])
        for parameter, mean, is_used in zip(parameters, means, used, strict=True):
            parameter.grad = in_layout_of(parameter, mean.view(parameter.shape)) if is_used else None
        return total_rows > 0

    def out_of_time(self) -> bool:
        """Return whether any replica had reached the time limit at the last minibatch."""
        return self._out_of_time


class OwnedPolicies(SharedScores):
    """Workers that each train some of the policies, on the rows of all workers. No gradient is sent."""

    def __init__(self, group: Group, policies: Iterable[str]) -> None:
        super().__init__(group)
        self._owners = assign_owners(policies, group.size)

    def owns(self, policy: str) -> bool:
        """Return whether this worker trains ``policy``."""
        return self._owners[policy] == self._group.rank

    def route_rows(self, by_policy: dict[str, Columns]) -> dict[str, list[Columns]]:
        """Send each policy's rows to its owner, and return all workers' rows of this worker's policies."""
        messages: list[dict[str, Columns]] = [{} for _ in range(self.workers)]
        for name, columns in by_policy.items():
            messages[self._owners[name]][name] = columns
        received = self._group.all_to_all(messages)
        return {name: [message[name] for message in received] for name in messages[self._group.rank]}

    def pool_statistics(self, by_policy: dict[str, Columns]) -> dict[str, list[Columns]]:
        """Return every worker's statistics for this worker's policies."""
        return self.route_rows(by_policy)

    def out_of_time(self) -> bool:
        """Return whether this worker has reached the time limit."""
        return Peers.out_of_time(self)


def assign_owners(policies: Iterable[str], workers: int) -> dict[str, int]:
    """Return the rank of each policy's owner, dealing the policies out in turn."""
    return {name: index % workers for index, name in enumerate(policies)}


def has_owners(learner: Learner) -> bool:
    """Return whether each of a learner's policies is trained by a single worker."""
    return learner.sharing == "experience" and len(learner.policies) > 1


def make_peers(learner: Learner, group: Group) -> Peers:
    """Return the exchanges that suit a learner's algorithm and its number of policies."""
    if group.size == 1:
        return Peers()
    if has_owners(learner):
        return OwnedPolicies(group, learner.policies)
    return SharedScores(group) if learner.sharing == "scores" else SharedGradients(group)
