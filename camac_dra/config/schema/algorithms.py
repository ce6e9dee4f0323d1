"""The built-in algorithms, as one row of plain data each, which validation can read without torch.

To add an algorithm, write its `Learner` and add a row to ``ALGORITHM_SPECS``.
"""

import math
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Literal


@dataclass(frozen=True)
class AlgorithmSpec:
    """An algorithm's traits, for validation, the memory estimate and policy loading.

    Attributes:
        learner: the dotted path of its `Learner`.
        required: the values that it requires of other settings in the allocation problem, by path.
        preconditions: like ``required``, but another value is refused instead of replaced.
        repeats_problems: it plays whole episodes, each problem ``training.rollouts_per_problem`` times.
        replay_buffer: it has replay buffers and target networks, as a `ReplayLearner` does.
        q_learning: it reads DQN's settings, such as ``model.double`` and ``training.epsilon_start``.
        team_value: it learns one value for the team, whose agents share a policy and act simultaneously.
        advantages: it estimates advantages with a critic, and reads ``training.gae_lambda``.
        policy_loss: it puts those advantages into PPO's loss, which has an entropy bonus.
        discounts: it reads ``model.gamma``, ``training.normalize_returns`` and ``training.num_gpus``.
        fragments: it reads ``training.fragment_length``, instead of choosing the length itself.
        stochastic: its policy can be sampled after training. Other algorithms add noise only to explore.
        recurrent: it reads ``model.recurrent_size``.
        convolutions: it reads pictures with convolutions.
        linear: ``model.hidden_sizes`` may be empty.
        trades: its agents bid for resources, so it cannot train in a third-party environment.
        extensible: a subclass that ``model.type`` names by its dotted path can use its settings.
        standard_actor: `make_actor` alone can rebuild a trained policy. If not, loading builds the learner.
        head: the kind of action head that `make_actor` builds.
        networks: the memory that one policy's networks take, in multiples of its actor's.
    """

    learner: str
    _: KW_ONLY
    required: Mapping[str, Any] = field(default_factory=dict)
    preconditions: Mapping[str, Any] = field(default_factory=dict)
    repeats_problems: bool = False
    replay_buffer: bool = False
    q_learning: bool = False
    team_value: bool = False
    advantages: bool = False
    policy_loss: bool = False
    discounts: bool = True
    fragments: bool = True
    stochastic: bool = False
    recurrent: bool = False
    convolutions: bool = True
    linear: bool = True
    trades: bool = False
    extensible: bool = True
    standard_actor: bool = False
    head: Literal["standard", "squashed", "deterministic", "bid", "score"] = "standard"
    networks: float = 2.0


@dataclass(frozen=True)
class BiddingSpec:
    """The parts and traits of one way in which ``market`` agents bid.

    Attributes:
        learner: the dotted path of its `Learner`.
        network: the dotted path of its network, whose class method ``build`` creates it.
        observation_type: the ``environment.observation_type`` that the network reads.
        online_learner: the dotted path of its `AgentLearner`, if it can learn in a deployment.
        needs_prices: the scenario must have a price trace.
        has_layers: it reads ``model.hidden_sizes`` and ``model.activation``.
        layers_read_queue: its first layer reads the whole observation, which grows with the deadline.
        has_body: it reads ``model.body``.
        pretrained: its network starts from shipped weights, so that untrained agents are a real rival.
        ranked_by_ledger: validation uses the ledger's score, which does not depend on the price's offset.
        max_validation_ratio: the most validation episodes per held-out episode.
        compiles_loops: a process that samples loads Numba.
    """

    learner: str
    network: str
    observation_type: str
    _: KW_ONLY
    online_learner: str | None = None
    needs_prices: bool = False
    has_layers: bool = True
    layers_read_queue: bool = True
    has_body: bool = False
    pretrained: bool = False
    ranked_by_ledger: bool = False
    max_validation_ratio: float = math.inf
    compiles_loops: bool = False


BIDDING_SPECS = {  # by ``model.bidding``
    "forecast": BiddingSpec(
        "camac_dra.training.algorithms.forecast_market.ForecastMarket",
        "camac_dra.models.forecasting.network.ForecastNetwork",
        "forecast",
        online_learner="camac_dra.training.online.forecast.ForecastLearner",
        needs_prices=True,
        has_layers=False,
        pretrained=True,
        ranked_by_ledger=True,
        max_validation_ratio=4.0,  # its training is so short that more would dominate the run
        compiles_loops=True,
    ),
    "slack": BiddingSpec(
        "camac_dra.training.algorithms.slack_market.SlackMarket",
        "camac_dra.models.networks.slack.SlackNetwork",
        "slack",
        online_learner="camac_dra.training.online.slack.OnlineLearner",
        layers_read_queue=False,
    ),
    "queue": BiddingSpec(
        "camac_dra.training.algorithms.market.Market",
        "camac_dra.models.networks.bidding.BiddingNetwork",
        "partial",
        has_body=True,
    ),
}

ALGORITHM_SPECS = {  # by ``model.type``
    "dqn": AlgorithmSpec(
        "camac_dra.training.algorithms.dqn.DQN",
        replay_buffer=True,
        q_learning=True,
        standard_actor=True,
    ),
    "vdn": AlgorithmSpec(
        "camac_dra.training.algorithms.vdn.VDN",
        required={"environment.credit": "individual"},  # it sums the rewards of all agents
        replay_buffer=True,
        q_learning=True,
        team_value=True,
        standard_actor=True,
    ),
    "qmix": AlgorithmSpec(
        "camac_dra.training.algorithms.qmix.QMIX",
        required={"environment.credit": "individual"},  # it sums the rewards of all agents
        replay_buffer=True,
        q_learning=True,
        team_value=True,
        standard_actor=True,
    ),
    "sac": AlgorithmSpec(
        "camac_dra.training.algorithms.sac.SAC",
        required={"environment.action_type": "continuous"},
        replay_buffer=True,
        stochastic=True,
        standard_actor=True,
        head="squashed",
        networks=3.5,  # two critics, with targets that need no optimiser
    ),
    "policy_gradient": AlgorithmSpec(
        "camac_dra.training.algorithms.ppo.PolicyGradient",
        advantages=True,
        policy_loss=True,
        stochastic=True,
        recurrent=True,
        standard_actor=True,
    ),
    "actor_critic": AlgorithmSpec(
        "camac_dra.training.algorithms.ppo.PPO",
        advantages=True,
        policy_loss=True,
        stochastic=True,
        recurrent=True,
        standard_actor=True,
    ),
    "market": AlgorithmSpec(
        BIDDING_SPECS["queue"].learner,
        required={
            "environment.action_type": "bids",
            "environment.observation_type": BIDDING_SPECS["queue"].observation_type,
            "environment.mechanism": "proportional",  # demand at the clearing price already fits
            "environment.credit": "individual",  # it does not learn from rewards
        },
        discounts=False,
        fragments=False,
        convolutions=False,
        linear=False,
        trades=True,
        extensible=False,
        standard_actor=True,
    ),
    "auction": AlgorithmSpec(
        "camac_dra.training.algorithms.auction.Auction",
        required={
            "environment.action_type": "share",
            "environment.credit": "individual",  # the winner pays for the others' losses
            "training.normalize_returns": True,  # so that bids have a known scale
        },
        advantages=True,
        fragments=False,
        convolutions=False,
        linear=False,
        trades=True,
        extensible=False,
        standard_actor=True,
        head="bid",
    ),
    "evolution": AlgorithmSpec(
        "camac_dra.training.algorithms.evolution.Evolution",
        required={"environment.credit": "individual"},  # it sums the rewards of all agents
        discounts=False,
        fragments=False,
        convolutions=False,
        extensible=False,
        standard_actor=True,
        head="deterministic",
    ),
}

AUCTION_PPO = "AuctionPPO"
RLLIB_SPECS = {  # by ``training.algorithm``, for those that this project's trainer lacks
    AUCTION_PPO: AlgorithmSpec(
        ALGORITHM_SPECS["actor_critic"].learner,  # it only checks the network before RLlib starts
        required={"environment.action_type": "priority", "environment.credit": "individual"},
        preconditions={
            "environment.factory": None,
            "environment.agreement": None,
            "coordination.protocol": "none",
            "training.policies": "shared",
            "model.recurrent_size": None,
        },
        repeats_problems=True,
        policy_loss=True,
        fragments=False,
        standard_actor=True,
        head="score",
    ),
}


def spec_for(kind: str) -> AlgorithmSpec:
    """Return the row of a ``model.type`` or of `Config.learns`. Networks and dotted paths get PPO's row."""
    return (ALGORITHM_SPECS | RLLIB_SPECS).get(kind, ALGORITHM_SPECS["actor_critic"])


def bidding_spec(bidding: str | None) -> BiddingSpec:
    """Return the row of a ``model.bidding``. None gets the row ``queue``, which asks for nothing special."""
    return BIDDING_SPECS[bidding or "queue"]


def biddings_without(trait: str) -> list[str]:
    """Return the ways of bidding for which an attribute of `BiddingSpec` is false."""
    return [name for name, spec in BIDDING_SPECS.items() if not getattr(spec, trait)]


def algorithms_with(trait: str) -> list[str]:
    """Return the names of the algorithms for which an attribute of `AlgorithmSpec` is true."""
    return [name for name, spec in ALGORITHM_SPECS.items() if getattr(spec, trait)]


def algorithms_without(trait: str) -> list[str]:
    """Return the names of the algorithms for which an attribute of `AlgorithmSpec` is false."""
    return [name for name, spec in ALGORITHM_SPECS.items() if not getattr(spec, trait)]
