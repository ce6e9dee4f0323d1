"""The ``model`` section: the network type and its hyperparameters."""

import re
from collections import ChainMap
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

from pydantic import Field

from camac_dra.config.schema.algorithms import ALGORITHM_SPECS, algorithms_with, bidding_spec, spec_for
from camac_dra.config.schema.base import (
    DOTTED,
    KEEPS_CODE,
    Count,
    Positive,
    Probability,
    Section,
    Text,
    setting,
)
from camac_dra.config.schema.conditions import If
from camac_dra.utils.errors import did_you_mean

MOST_LIKELY = "most_likely"
SAMPLED = "sampled"
ACTION_MODES = (MOST_LIKELY, SAMPLED)
FORECAST_LEARNING_RATE = 1e-4  # of the forecasting network, for agents and planner alike
NETWORKS = {  # trained by PPO; to add one, write its module and list it here
    "attention": "camac_dra.models.networks.attention.AttentionNetwork",
    "gnn": "camac_dra.models.networks.graph.GraphNeuralNetwork",
    "communication": "camac_dra.models.networks.communication.CommunicationNetwork",
    "choice": "camac_dra.models.networks.choice.ChoiceNetwork",
    "boards": "camac_dra.models.networks.boards.BoardNetwork",
    "timelines": "camac_dra.models.networks.timelines.TimelineNetwork",
}
KNOWN_MODELS = ChainMap(NETWORKS, {name: spec.learner for name, spec in ALGORITHM_SPECS.items()})
ENTITY_MODELS = ("attention", "gnn", "communication")  # observe one row per agent
# The observations that networks require
_OBSERVATION_TYPES = dict.fromkeys(ENTITY_MODELS, "graph") | dict.fromkeys(
    ("choice", "boards", "timelines"), "field"
)

Share = Annotated[float, Field(gt=0, le=1)]


def required_settings(kind: str) -> Mapping[str, Any]:
    """Return the values that a ``model.type`` requires of other settings, by path."""
    if kind in _OBSERVATION_TYPES:
        return {"environment.observation_type": _OBSERVATION_TYPES[kind]}
    return spec_for(kind).required


class ModelConfig(Section):
    """The network and the algorithm that trains it."""

    type: Annotated[str, KEEPS_CODE] = setting(
        "actor_critic",
        "Choose the model: actor_critic (PPO on an MLP), policy_gradient (Williams 1992; REINFORCE with a "
        "baseline if training.gae_lambda is 1), attention or gnn (PPO on graph observations), "
        "communication (PPO; agents observe themselves and their neighbours' learned messages), choice "
        "(PPO; for scenarios with one row of features per action), timelines or boards (AuctionPPO; orders "
        "that know only their own routes post learned notes), dqn (discrete and multi_discrete "
        "actions), vdn or qmix (DQN on the value of the whole team), sac (continuous actions), "
        "market (agents learn the value of waiting, and trade), "
        "auction (agents learn the value of winning; the highest bid takes all), evolution (evolution "
        "strategies on small networks), or the dotted path of a custom BaseModel (PPO) or Learner.",
    )
    state_size: Count = setting(64, "This is an alias of environment.observation_size.", If.ALLOCATION)
    action_size: Count = setting(10, "This is an alias of environment.action_size.", If.ALLOCATION, If.LEVELS)
    learning_rate: Positive = setting(1e-3, "Set the optimiser's learning rate.", resumable=True)
    gamma: Probability = setting(0.95, "Set the discount factor per step.", If.DISCOUNTS, resumable=True)
    hidden_sizes: list[Count] = setting(
        lambda: [128, 128],
        "List the number of units in each hidden layer. An empty list gives a linear model, which only "
        "actor_critic, policy_gradient, dqn, vdn, qmix, sac and evolution support.",
        If.LAYERS,
    )
    activation: Literal["relu", "elu", "tanh"] = setting(
        "tanh", "Choose the activation function of the hidden layers.", If.LAYERS
    )
    convolution: bool | None = setting(
        None,
        "Read observations that are pictures with a small convolutional network, before the hidden layers. "
        "If null, a new run does so, and a resumed run keeps its network. If false, or with evolution or a "
        "custom network, pictures are treated like other observations.",
        If.FACTORY,
    )
    body: Annotated[Text, KEEPS_CODE] | None = setting(
        None,
        "Choose the bidding network: attention, gnn, communication, or the dotted path of a custom "
        "BaseModel. The first three let an agent's bid for one resource depend on its other resources. If "
        "null, an MLP is used.",
        If.MARKET,
    )
    bidding: Literal["forecast", "slack", "queue"] | None = setting(
        None,
        "Choose whether bids follow from forecasts of prices and arrivals (forecast, which needs a price "
        "trace), from a learned cost of waiting until each deadline (slack), or from the queue length "
        "(queue). If null, slack is used when environment.patience is set and model.body is not, and queue "
        "otherwise.",
        If.MARKET,
    )
    recurrent_size: Count | None = setting(
        None,
        "Add a GRU with this many units after the hidden layers. If null, the network is not recurrent.",
        If.MLP_POLICY,
    )
    num_heads: Count = setting(4, "Set the number of attention heads.", If.HEADS)
    attention_width: Count = setting(64, "Set the total width of all attention heads.", If.ATTENDS)
    aggregation: Literal["attention", "mean"] = setting(
        "attention",
        "Choose how a node aggregates its neighbours: with GATv2 attention, or by taking their mean.",
        If.GNN,
    )
    message_size: Count = setting(
        8, "Set the length of a message to a neighbour, or of a note on a board.", If.COMMUNICATES
    )
    max_mean_notes: Count = setting(
        12, "Readers scale boards down if they hold more than this many notes on average.", If.BOARDS
    )
    options: dict[str, Any] = setting(
        dict,
        "These extra arguments are passed to the constructor of your custom model class. The settings "
        "hidden_sizes and activation are also passed if the constructor accepts them. A custom Learner "
        "finds them in its configuration.",
        If.CUSTOM_NETWORK,
    )
    double: bool = setting(True, "Use double Q-learning.", If.DQN)
    dueling: bool = setting(
        True, "Use a dueling network, which estimates the state value and the advantages separately.", If.DQN
    )
    by_resource: bool | None = setting(
        None,
        "Estimate Q-values separately for each resource, using shared layers. If null, this is enabled when "
        "there is a protocol.",
        If.DQN,
        If.FACTORED_CREDIT,
        If.PARTIAL_VIEW,
    )
    target_update_freq: Count = setting(
        1,
        "Update the target network after this many gradient updates; with RLlib, environment steps.",
        If.REPLAYS,
        resumable=True,
    )
    target_update_rate: Share | None = setting(
        None,
        "Set the Polyak averaging rate of the target network. If null, it is 0.01 when target_update_freq "
        "is 1 or RLlib trains, and otherwise 1 (a full copy).",
        If.REPLAYS,
        resumable=True,
    )

    @property
    def network(self) -> str:
        """The network architecture: ``body`` if it is set, otherwise ``type``."""
        return self.body or self.type

    @property
    def layer_norm(self) -> bool:
        """Whether the hidden layers are normalised, which stabilises TD learning (Gallici et al. 2024)."""
        return spec_for(self.type).team_value

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that ``type`` and ``body`` are valid, and that ``num_heads`` divides the layer widths."""
        if "<locals>" in self.type:
            remedy = "Define it at the top level of a module or script, so that a checkpoint can refer to it"
            yield "type", f"{self.type} is defined inside a function. {remedy}"
        elif self.type not in (known := [*ALGORITHM_SPECS, *NETWORKS]) and not re.fullmatch(
            DOTTED, self.type
        ):
            expected = f"must be one of {', '.join(known)}, or the dotted path of a class"
            yield "type", f"{expected}, got {self.type!r}.{did_you_mean(self.type, known)}"
        if self.body not in (None, *ENTITY_MODELS) and not re.fullmatch(DOTTED, self.body or ""):
            expected = f"must be one of {', '.join(ENTITY_MODELS)}, or the dotted path of a class"
            yield "body", f"{expected}, got {self.body!r}.{did_you_mean(self.body, ENTITY_MODELS)}"
        if self.body is not None and not bidding_spec(self.bidding).has_body:
            yield "body", f"must be null with model.bidding {self.bidding!r}, got {self.body!r}"
        if not self.hidden_sizes and self.network not in algorithms_with("linear"):
            yield "hidden_sizes", f"must have at least one layer with model.type {self.type!r}, got []"
        split = "hidden_sizes" if self.network == "gnn" else "attention_width"
        widths = self.hidden_sizes if self.network == "gnn" else [self.attention_width]
        in_heads = self.network in ENTITY_MODELS and (self.network, self.aggregation) != ("gnn", "mean")
        if in_heads and any(width % self.num_heads for width in widths):
            yield "num_heads", f"must divide model.{split} ({getattr(self, split)}), got {self.num_heads}"
