"""The conditions under which a setting has an effect.

Each field declares its conditions by passing them to `setting`.
"""

import json
from collections.abc import Sequence
from enum import Enum
from typing import Any

from camac_dra.config.schema.algorithms import algorithms_with, algorithms_without, biddings_without

_NAMES = {  # properties, not settings
    "learns": "the learner",
    "model.network": "the network",
    "_rllib_recurrent_size": "with RLlib's trainer `model.recurrent_size`",
    "environment.dynamics.family": "`environment.dynamics.kind`",
}
_DOTTED = "a dotted path"  # matches any dotted path


class If(Enum):
    """A condition that one setting must meet for another setting to have an effect.

    For example, a setting declared with ``If.GRAPHML`` has an effect only if ``environment.topology`` is
    ``graphml``. A setting may be declared with several conditions, and then all of them must hold.

    Conditions are checked in the order in which this enum defines them. When a condition fails, the settings
    declared with it are reset to their defaults, and reported as ignored. Later conditions are checked
    against the values after that reset.

    A condition lists its values, or has one function that selects them from the algorithms' rows.
    """

    ALLOCATION = "environment.factory", "is", None
    FACTORY = "environment.factory", "is not", None
    CLAIMS = "environment.claims", "is not", None
    OWN_PROCESS = "environment.own_process", "is", True
    # The problem
    BUILT_IN_REWARD = "environment.reward_fn", "is", None
    WEIGHTED = "environment.reward_function", "is", "weighted"
    SAMPLED_WEIGHTS = "environment.objective_weights", "is", "sampled"
    GRAPHML = "environment.topology", "is", "graphml"
    RANDOM_GRAPH = "environment.topology", "is", "random"
    TREE = "environment.topology", "is", "tree"
    GEOMETRIC = "environment.topology", "is", "geometric"
    SEEDED_GRAPH = "environment.topology", "is", "random", "geometric"
    SYNTHETIC = "environment.dynamics.kind", "is", "synthetic"
    TRACE = "environment.dynamics.family", "is", "replay"
    SESSIONS = "environment.dynamics.family", "is", "sessions"
    SCENARIO = "environment.dynamics.kind", "is not", "synthetic", "replay", "sessions"
    FIRST_COME = "environment.mechanism", "is", "first_come"
    GRAPH_VIEW = "environment.observation_type", "is", "graph"
    NOT_FULL_VIEW = "environment.observation_type", "is not", "full"
    LEVELS = "environment.action_type", "is not", "share", "continuous", "bids", "priority"
    NO_BIDS = "environment.action_type", "is not", "bids"
    # The trainer
    RLLIB = "training.trainer", "is", "rllib"
    OWN_TRAINER = "training.trainer", "is", "own"
    GAE = "training.algorithm", "is", "PPO"
    CLIPS = "training.algorithm", "is", "PPO", "AuctionPPO", "APPO"
    EPOCHS = "training.algorithm", "is", "PPO", "AuctionPPO", "APPO", "IMPALA"
    MINIBATCHES = "training.algorithm", "is", "PPO", "AuctionPPO", "DQN", "SAC"
    AUCTIONS = "training.algorithm", "is", "AuctionPPO"
    NO_AUCTIONS = "training.algorithm", "is not", "AuctionPPO"
    DIVIDED_ENVS = "training.num_envs", "is", None
    # The learner
    NOT_MARKET = "model.type", "is not", "market"
    DISCOUNTS = "model.type", "is not", lambda: algorithms_without("discounts")
    FRAGMENTS = "model.type", "is not", lambda: algorithms_without("fragments")
    MARKET = "model.type", "is", "market"
    LAYERS = "model.bidding", "is not", lambda: biddings_without("has_layers")
    NOT_EVOLUTION = "model.type", "is not", "evolution"
    EVOLUTION = "model.type", "is", "evolution"
    DQN = "learns", "is", lambda: algorithms_with("q_learning")
    REPLAYS = "learns", "is", lambda: algorithms_with("replay_buffer")
    ADVANTAGES = "learns", "is not", lambda: algorithms_without("advantages")
    POLICY_LOSS = "learns", "is not", lambda: algorithms_without("policy_loss")
    NOT_SAC = "model.type", "is not", "sac"
    NOT_TEAM_VALUE = "model.type", "is not", lambda: algorithms_with("team_value")
    NOT_POLICY_GRADIENT = "model.type", "is not", "policy_gradient"
    # The network
    MLP_POLICY = "model.type", "is", lambda: sorted([*algorithms_with("recurrent"), "communication"])
    TEAM_IN_BATCH = "_rllib_recurrent_size", "is", None
    HEADS = "model.network", "is", "attention", "gnn", "communication"
    ATTENDS = "model.network", "is", "attention", "communication"
    GNN = "model.network", "is", "gnn"
    COMMUNICATES = "model.network", "is", "communication", "boards"
    BOARDS = "model.network", "is", "boards"
    NOTES = "model.network", "is", "timelines", "boards", _DOTTED
    CUSTOM_NETWORK = "model.network", "is", _DOTTED
    # Credit and agreement
    NOT_FAIRNESS = "environment.reward_function", "is not", "fairness"
    MULTI_DISCRETE = "environment.action_type", "is", "multi_discrete"
    ADDITIVE = "environment.coupling", "is", "additive"
    FACTORED_CREDIT = "training.factored_credit", "is", True
    PARTIAL_VIEW = "environment.observation_type", "is", "partial"
    PROTOCOL = "coordination.protocol", "is not", "none"

    def __init__(self, path: str, verb: str, *values: Any) -> None:
        self.path = path
        self._verb = verb
        self._given = values

    @property
    def _values(self) -> Sequence[Any]:
        first = self._given[0]
        return first() if callable(first) else self._given

    def holds(self, value: Any) -> bool:
        """Return whether this condition is met when the setting that it tests has the given ``value``."""
        listed = value in self._values or (_DOTTED in self._values and "." in value)
        return listed == (self._verb == "is")

    def __str__(self) -> str:
        *others, last = (value if isinstance(value, str) else json.dumps(value) for value in self._values)
        values = f"{', '.join(others)} or {last}" if others else last
        return f"{_NAMES.get(self.path, f'`{self.path}`')} {self._verb} {values}"
