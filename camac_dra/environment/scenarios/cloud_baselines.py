"""The cloud scenario's schedulers, and the layout of the host features that they and the agents read.

Axes, always in this order: B parallel environments, N agents (hosts), R resources, X features.
"""

from abc import abstractmethod

import numpy as np

from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.state import Offer
from camac_dra.environment.vector_environment import VectorEnvironment

# The size of the largest host in the published cluster, which scales the scores.
CORES = 128.0
CARDS = 8.0
FEATURES = (  # state of the host after placing the pod
    "usable",  # change in the GPUs usable by typical pods, plus the pod's own GPUs
    "cores",  # remaining cores, relative to the largest host
    "gpus",  # remaining GPUs, relative to the largest host
    "starved",  # increase in idle GPUs that lack the typical number of cores
    "supply",  # cores per idle GPU, relative to the typical ratio
    "use",  # share of the idle GPUs usable by typical pods
)
USABLE, CORES_LEFT, GPUS_LEFT, STARVED, SUPPLY, USE = range(len(FEATURES))


class _ScoringScheduler(Heuristic):
    """Base class for schedulers that give each pod to the host with the highest score, as Kubernetes does.

    Scores are integers from 0 to 100, and each host submits its score as a bid. Ties go to the host with the
    lowest index. This tie-breaking rule strongly affects the schedulers' performance.
    """

    @abstractmethod
    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Score each host (B, N) in [0, 1] from its features (B, N, X). The highest score wins the pod."""

    def points(self, offer: Offer) -> np.ndarray:
        """Return integer scores (B, N) from 0 to 100."""
        assert offer.features is not None
        return np.floor(100.0 * self.score(offer, offer.features) + 1e-9)  # 50, not 49.999

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return each host's bid as a request (B, N, R) that grows with the host's score."""
        self.field(env)
        offer = env.state.offer
        return offer.most * ((self.points(offer) + 1.0) / 101.0)[..., None]


class FirstFit(_ScoringScheduler):
    """Picks the first host with room."""

    name = "first_fit"
    description = "the first host that has room"

    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Return the same score for every host."""
        return np.zeros(host_features.shape[:2])


class BestFit(_ScoringScheduler):
    """A scheduler that picks the host with the least capacity left after placing the pod.

    CPU cores and GPUs count equally towards that capacity.
    """

    name = "best_fit"
    description = "the host with the least capacity left after placing the pod"

    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Return scores that favour the hosts that would be fullest after taking the pod.

        The score is ``1 - (c + g) / 2``, where ``c`` and ``g`` are the shares of cores and GPUs left free.
        """
        return 1.0 - (host_features[..., CORES_LEFT] + host_features[..., GPUS_LEFT]) / 2.0


class DotProduct(_ScoringScheduler):
    """Picks the host whose free resources have the smallest dot product with the pod's demand.

    From Grandl et al., "Multi-resource packing for cluster schedulers", SIGCOMM 2014, as implemented in the
    published simulator.
    """

    name = "dot_product"
    description = "the host whose free resources are least like the pod's demand"

    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Return the score ``1 - d / 2`` for each host.

        Here ``d`` is the dot product of the pod's demand and the host's free resources.
        """
        assert offer.capacity is not None
        cores = offer.capacity[..., 0] / CORES  # (B, 1) the pod's demand
        gpus = offer.capacity[..., 2] / CARDS  # (B, 1)
        free_cores = host_features[..., CORES_LEFT] + cores
        free_gpus = host_features[..., GPUS_LEFT] + gpus
        return 1.0 - (free_cores * cores + free_gpus * gpus) / 2.0


class FragmentationGradient(_ScoringScheduler):
    """Fragmentation gradient descent (Weng et al. 2023): picks the host whose fragmentation grows least."""

    name = "fgd"
    description = "the host whose GPU fragmentation increases least"

    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Return the sigmoid of the amount by which the pod would reduce each host's GPU fragmentation.

        This is the score defined by Weng et al. (2023).
        """
        return 1.0 / (1.0 + np.exp(-host_features[..., USABLE]))


class CoreAwareFragmentation(_ScoringScheduler):
    """`FragmentationGradient` with a penalty for the GPUs that a pod would leave without cores."""

    name = "fgd_cores"
    description = "like fgd, but avoids leaving GPUs without cores"
    starvation_penalty = 0.1  # per GPU; tuned on training episodes

    def score(self, offer: Offer, host_features: np.ndarray) -> np.ndarray:
        """Return the sigmoid of the reduction in fragmentation, less the penalty."""
        gain = host_features[..., USABLE] - self.starvation_penalty * host_features[..., STARVED]
        return 1.0 / (1.0 + np.exp(-gain))


class LevelledFragmentation(Heuristic):
    """`CoreAwareFragmentation` within the agents' action space, with a preference for full hosts.

    The constants were tuned on training episodes, for ten bid levels.
    """

    name = "fgd_levels"
    description = "like fgd_cores, but prefers full hosts, and has only the agents' bid levels"
    starvation_penalty = 0.29
    idle_penalty = 0.071
    steepness = 4.0

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return each host's bid as a request (B, N, R). Continuous bids are not rounded."""
        self.field(env)
        offer = env.state.offer
        assert offer.features is not None
        gain = (
            offer.features[..., USABLE]
            - self.starvation_penalty * offer.features[..., STARVED]
            - self.idle_penalty * offer.features[..., GPUS_LEFT]
        )
        bid = 1.0 / (1.0 + np.exp(-self.steepness * gain))
        if offer.menu is None:
            return offer.most * bid[..., None]
        return env.requests_from_actions(np.rint(bid * (env.config.action_size - 1)).astype(int))
