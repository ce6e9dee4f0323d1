"""The typed configuration schema.

This module defines the root `Config` and the ``coordination`` section. The other sections are defined in
submodules.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Literal

from pydantic import Field

from camac_dra.config.schema.algorithms import (
    ALGORITHM_SPECS,
    AUCTION_PPO,
    RLLIB_SPECS,
    algorithms_with,
    bidding_spec,
    spec_for,
)
from camac_dra.config.schema.base import (
    ContradictionError,
    Count,
    Positive,
    Section,
    Text,
    setting,
    setting_metadata,
    shown,
)
from camac_dra.config.schema.conditions import If
from camac_dra.config.schema.environment import SUM_OVER_RESOURCES, EnvironmentConfig, Mechanism
from camac_dra.config.schema.model import ENTITY_MODELS, KNOWN_MODELS, ModelConfig, required_settings
from camac_dra.config.schema.observations import DEADLINE_OBSERVERS
from camac_dra.config.schema.third_party import (
    ALL_THIRD_PARTY,
    GRAPH_SETTINGS,
    NEIGHBOUR_SETTINGS,
    RESOLVER_SETTINGS,
)
from camac_dra.config.schema.training import TrainingConfig


class About(Section):
    """A description that helps users choose a configuration file. It has no effect on a run."""

    problem: Text = Field(description="Describe in one sentence which agents share which resources.")
    data: Text = Field(description="Name the source of the data.")
    minutes: Positive = Field(description="Give the training time on one core, in minutes.")


class CoordinationConfig(Section):
    """How agents agree on their requests, and how conflicts are resolved.

    With ``environment.factory``, ``protocol`` and ``objective`` do not apply.
    """

    protocol: Literal["none", "centralized", "distributed_consensus", "gossip"] = setting(
        "none", "Choose how agents agree on their requests before they submit them."
    )
    objective: Literal["proportional", "weighted", "max_weight"] = setting(
        "proportional",
        "Choose how requests are reduced to fit a capacity: all by the same factor (proportional), lowest "
        "weight first (weighted), or lowest product of weight and queue length first (max_weight). A "
        "conflict_resolver decides in its place.",
        If.PROTOCOL,
    )
    conflict_resolver: Mechanism | None = setting(None, "This is an alias of environment.mechanism.")
    message_timeout: Positive = setting(
        5.0,
        "Set the message timeout in seconds, which also limits how long a decision can take. It is used "
        "only in deployment.",
    )
    sync_interval: Count = setting(
        10,
        "Set the number of steps between the state updates that an agent sends to its neighbours. The Agent "
        "and Protocol classes and the deploy command use this setting. Training does not use it.",
    )
    max_queue_size: Count = setting(
        1000, "Limit the number of queued messages per agent. The limit is used only in deployment."
    )


# Whether a configuration is validated for a user's agents, which read the topology whatever the network.
HAS_AGENTS = ContextVar("has_agents", default=False)
DEFERRAL_PRICE = 1.3  # the default with a protocol
POPULATION = 32  # the default for evolution
RLLIB_TYPES = {"DQN": "dqn", "SAC": "sac"}  # model.type with these algorithms of RLlib

# (alias in the specification, environment setting)
TWO_NAMES = (
    ("coordination.conflict_resolver", "environment.mechanism"),
    ("model.state_size", "environment.observation_size"),
    ("model.action_size", "environment.action_size"),
)


class Config(Section):
    """A complete configuration, with sections for the environment, model, training and coordination."""

    environment: EnvironmentConfig = setting(EnvironmentConfig, "This section defines the decision problem.")
    model: ModelConfig = setting(ModelConfig, "This section defines the network and its learning algorithm.")
    training: TrainingConfig = setting(
        TrainingConfig, "This section controls sampling, optimisation, evaluation and checkpoints."
    )
    coordination: CoordinationConfig = setting(
        CoordinationConfig,
        "This section controls how agents agree on requests and how conflicts are resolved.",
    )

    @property
    def agreement(self) -> str | None:
        """The name of the rule by which agents reduce their resource requests to fit the available capacity.

        Without a coordination protocol, this is ``environment.agreement``. With a protocol, it is
        ``coordination.objective``, or None if the agents' actions are bids. None means that no rule applies.
        """
        if self.coordination.protocol == "none":
            return self.environment.agreement
        return None if self.environment.action_type == "bids" else self.coordination.objective

    @property
    def agrees_by_resolver(self) -> bool:
        """Whether the agents agree on their requests, and a conflict resolver replaces the objective."""
        return self.agreement is not None and self.environment.has_own_resolver

    @property
    def learns(self) -> str:
        """The name of the learning algorithm in use, such as ``dqn``.

        This is normally the value of ``model.type``. However, with RLlib's DQN or SAC, the result is ``dqn``
        or ``sac``, even if ``model.type`` names a network architecture. Likewise, it may be ``AuctionPPO``.
        """
        if self.training.algorithm in RLLIB_SPECS:
            return self.training.algorithm
        rllib_types = RLLIB_TYPES if self.training.trainer == "rllib" else {}
        return rllib_types.get(self.training.algorithm, self.model.type)

    @property
    def reads_pictures(self) -> bool:
        """Whether a convolutional network reads the observations if they are pictures."""
        supported = self.model.type in algorithms_with("convolutions")
        return self.environment.factory is not None and supported and self.model.convolution is not False

    @property
    def rows_have_ids(self) -> bool:
        """Whether a third-party environment's ``graph`` rows end with their agent's one-hot id.

        Ids tell fixed neighbours apart. Moving ones get none by default, so that cost grows with the links.
        """
        wanted = self.training.agent_ids
        return not self.environment.has_moving_neighbours if wanted is None else wanted

    @property
    def _rllib_recurrent_size(self) -> int | None:
        """``model.recurrent_size`` with RLlib's trainer, which then keeps agents' steps apart, or None."""
        return self.model.recurrent_size if self.training.trainer == "rllib" else None

    def held_out(self) -> Config:
        """Return a copy of this configuration with the held-out environment that is used for evaluation."""
        return self.model_copy(update={"environment": self.environment.held_out()})

    def for_training(self) -> Config:
        """Return the configuration without the settings of a third-party environment's deployment."""
        if self.environment.factory is None:
            return self
        return self.model_copy(update={"coordination": CoordinationConfig()})  # type: ignore[call-arg]

    def for_validation(self) -> Config:
        """Return a copy of this configuration with the environment on which checkpoints are scored."""
        return self.model_copy(update={"environment": self.environment.for_validation()})

    def settle(self) -> dict[str, str]:
        """Fill in derived settings, and reset the settings that have no effect.

        A setting that has its default value is treated as unset, because a configuration file may list every
        default.

        Returns:
            A dict that maps the dotted path of each setting that was reset to the reason it has no effect.
        """
        ignored = dict[str, str]()
        built_in = self.environment.factory is None
        derived = self._derived_paths() | (self._paths_at_scenario_defaults() if built_in else set())
        self._set_rllib_model_type()
        self._choose_bidding()
        if self.model.type == "evolution" and self.training.population is None:
            self._set("training.population", POPULATION)
        if built_in:
            self._sync_aliases(TWO_NAMES)
            ignored |= self._clear_agreement()
        elif "evaluation_interval" not in self.training.model_fields_set:
            self._set("training.evaluation_interval", "auto")
        for path, needed in self._required_values().items():
            if self.value_at(path) != needed and not self._is_default(path):
                by_algorithm = path in spec_for(self.learns).required
                ignored[path] = self.without_effect(path, "learns" if by_algorithm else "model.type")
            self._set(path, needed)
        ignored |= {} if built_in else self._settle_neighbours() | self._settle_resolver()
        if built_in and self.coordination.protocol != "none":
            self._factor_dqn_by_resource()
        ignored |= self._settle_optimizer() | self._settle_edges()
        for condition in If:
            for path in () if self._is_open(condition) else self._unused(condition):
                ignored |= self._reset(path, condition.path)
        if built_in:
            self._apply_protocol_defaults()
            ignored |= self._settle_objective()
        return {path: reason for path, reason in ignored.items() if path not in derived}

    def _reset(self, path: str, governor: str) -> dict[str, str]:
        """Reset a setting that has no effect given ``governor``, and return the reason if it was set."""
        ignored = {} if self._is_default(path) else {path: self.without_effect(path, governor)}
        self._set(path, self.default_at(path))
        return ignored

    def _settle_objective(self) -> dict[str, str]:
        """Reset the objective if a conflict resolver decides in its place."""
        if not (self.agrees_by_resolver or self.coordination.conflict_resolver == "proportional"):
            return {}
        ignored = self._reset("coordination.objective", "environment.mechanism")
        if self.environment.agreement not in (None, "proportional"):
            ignored |= self._reset("environment.agreement", "environment.mechanism")
            self._set("environment.agreement", "proportional")
        return ignored

    def _settle_edges(self) -> dict[str, str]:
        """Reset edges that a fully connected topology already has."""
        edges = self.environment.topology_options.edges
        if self.environment.topology != "fully_connected" or {edge.weight for edge in edges} != {1.0}:
            return {}
        path = "environment.topology_options.edges"
        self._set(path, [])
        return {path: "this list has no effect with environment.topology 'fully_connected', unlike 'edges'"}

    def _settle_optimizer(self) -> dict[str, str]:
        """Reset an optimiser that only this project's trainer has if RLlib trains, and return the reason."""
        is_supported = self.training.trainer == "own" or self.training.optimizer in ("adam", "muon")
        return {} if is_supported else self._reset("training.optimizer", "training.trainer")

    def _settle_neighbours(self) -> dict[str, str]:
        """Reset a third-party environment's topology unless the network reads it, and return the reasons.

        As in the allocation problem, a user's network reads it if ``observation_type`` is ``graph``.
        """
        custom = "." in self.model.type
        if self.environment.observes_neighbours and (custom or self.model.type in ENTITY_MODELS):
            return {}
        remedy = "environment.observation_type graph" if custom else "attention, gnn or communication"
        hint = f"and model.type {self.model.type!r}. Neighbours need {remedy}"
        unread = [name for name in NEIGHBOUR_SETTINGS if not (name in GRAPH_SETTINGS and HAS_AGENTS.get())]
        resets = [self._reset(f"environment.{name}", "environment.factory") for name in unread]
        return {path: f"{reason} {hint}" for reset in resets for path, reason in reset.items()}

    def _settle_resolver(self) -> dict[str, str]:
        """Reset a third-party environment's resolver unless its actions claim anything, and return why."""
        if self.environment.claims is not None:
            self._sync_aliases(TWO_NAMES[:1])
            return {}
        if not self.environment.resource_limits:  # an empty mapping asks for nothing
            self._reset("environment.resource_limits", "environment.factory")
        paths = [*(f"environment.{name}" for name in RESOLVER_SETTINGS), "coordination.conflict_resolver"]
        resets = [self._reset(path, "environment.factory") for path in paths]
        hint = "and no environment.claims, which says what an action claims"
        return {path: f"{reason} {hint}" for reset in resets for path, reason in reset.items()}

    def _unused(self, condition: If) -> dict[str, str]:
        """Return the reason, by path, for each changed setting that needs ``condition`` while it fails."""
        if condition.holds(self.value_at(condition.path)):
            return {}
        changed = [path for path in _DEPENDENT[condition] if not self._is_default(path)]
        return {
            path: self.without_effect(path, condition.path)
            for path in changed
            if not (self.value_at(path) is False and self.default_at(path) is None)  # merely declined
        }

    def _is_open(self, condition: If) -> bool:
        """Return whether a condition depends on whether ``model.type`` is the path of a network or a learner.

        Validation cannot find that out, because it imports no model.
        """
        custom = "." in self.model.type and self.training.trainer == "own"
        return custom and condition in (If.DQN, If.REPLAYS, If.MLP_POLICY)

    def unused_by_algorithm(self) -> dict[str, str]:
        """Return the reason, by path, for each changed setting that the learning algorithm does not read.

        Validation leaves such settings in place if ``model.type`` is a dotted path.
        """
        conditions = [condition for condition in If if condition.path in ("learns", "model.type")]
        return {path: why for condition in conditions for path, why in self._unused(condition).items()}

    def _choose_bidding(self) -> None:
        """Default ``model.bidding`` to ``slack`` if the model is ``market`` and demand has deadlines."""
        model = self.model
        left_open = model.type == "market" and model.bidding is None and model.body is None
        if left_open and self.environment.patience is not None:
            self._set("model.bidding", "slack")

    def _required_values(self) -> Mapping[str, Any]:
        """Return the setting values that the chosen ``model.type`` requires, keyed by dotted path."""
        needed = required_settings(self.model.type)
        if self.environment.factory is not None:
            return needed if self.model.type in ENTITY_MODELS else {}
        if self.training.trainer == "rllib":
            needed = {**needed, **spec_for(self.learns).required}
            if self.learns == AUCTION_PPO and self.environment.has_custom_mechanism:
                needed["environment.custom_auction"] = True
        if self.model.type == "market":
            return {
                **needed,
                "environment.observation_type": bidding_spec(self.model.bidding).observation_type,
            }
        return needed

    def unmet_requirements(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each setting that conflicts with a replaced ``model.type``."""
        for path, needed in self._required_values().items():
            if self.value_at(path) != needed:
                yield path, f"must be {shown(needed)}, got {shown(self.value_at(path))}"
        yield from self.contradictions()

    def _set_rllib_model_type(self) -> None:
        """Default ``model.type`` to ``dqn`` or ``sac`` if RLlib trains with the algorithm of that name."""
        replays = RLLIB_TYPES.get(self.training.algorithm) if self.training.trainer == "rllib" else None
        if replays is not None and self._is_default("model.type"):
            self._set("model.type", replays)

    def without_effect(self, path: str, governor: str) -> str:
        """Return the message that the setting at ``path`` has no effect, given the one at ``governor``."""
        if governor == "_rllib_recurrent_size":
            return f"{self.without_effect(path, 'model.recurrent_size')} and training.trainer 'rllib'"
        if governor == "model.network":
            governor = "model.type" if self.model.body is None else "model.body"
        if governor == "learns":
            governor = "model.type" if self.training.trainer == "own" else "training.algorithm"
        governor = governor.replace("dynamics.family", "dynamics.kind")
        with_value = f"{governor} {shown(self.value_at(governor))}"
        return f"{shown(self.value_at(path))} has no effect with {with_value}"

    def _apply_protocol_defaults(self) -> None:
        if self.model.type == "market":
            if self.coordination.protocol == "none":  # a protocol must find the clearing price
                self._set("coordination.protocol", "centralized")
        elif self.coordination.protocol != "none":
            self._allow_full_requests()

    def _allow_full_requests(self) -> None:
        """Apply two defaults for runs with a coordination protocol: no request limit, and a deferral price.

        Agents can safely request enough to serve their whole queue, because the protocol reduces the requests
        to fit the capacity.

        The deferral price gives an agent an immediate reward for postponing work. This solves two problems:

        - Without it, an agent that waits for a cheap hour is rewarded too late to learn from the reward.
        - Without it, an agent A that leaves capacity to an agent B gets credit for all the demand that B
          serves with that capacity. That is too much credit, because B would have served it later anyway.
        """
        environment = self.environment
        if self._is_default("environment.max_multiple") and environment.action_type != "bids":
            self._set("environment.max_multiple", None)
        rewards_service = environment.reward_function != "fairness" and environment.reward_fn is None
        if rewards_service and self.training.deferral_price is None:
            self._set("training.deferral_price", DEFERRAL_PRICE)

    def _factor_dqn_by_resource(self) -> None:
        """Configure DQN to choose the size of its request separately for each resource.

        This applies only if the reward is a sum of one term per resource.

        The alternative is a single request level for all resources, which works badly when their queues
        differ in length. A low level lets the long queues overflow. A high level serves the short queues even
        in expensive hours, when it would be better to wait.
        """
        environment = self.environment
        training = self.training
        sums = all(getattr(environment, name) == value for name, value in SUM_OVER_RESOURCES.items())
        chooses_plans = self.value_at("environment.dynamics.sessions.plan.choices") is not None
        if self.model.type != "dqn" or training.trainer != "own" or training.factored_credit is False:
            return
        if not sums or chooses_plans:
            return
        if self._is_default("environment.action_type"):
            self._set("environment.action_type", "multi_discrete")
        self._set("training.factored_credit", True)
        if self.model.by_resource is None and environment.observation_type == "partial":
            self._set("model.by_resource", True)

    def _sync_aliases(self, pairs: Sequence[tuple[str, str]]) -> None:
        for name, other in pairs:
            if not self._is_default(name) and (self._is_default(other) or other in self._derived_paths()):
                self._set(other, self.value_at(name))
            elif self.default_at(name) is not None and self._is_default(name):
                self._set(name, self.value_at(other))

    def _clear_agreement(self) -> dict[str, str]:
        """Let an explicit ``coordination.protocol``, even ``none``, replace ``environment.agreement``."""
        coordination = self.coordination
        if "protocol" not in coordination.model_fields_set:
            return {}
        if coordination.protocol == "none":
            return self._reset("environment.agreement", "coordination.protocol")
        is_same = self.environment.agreement == coordination.objective
        ignored = self._reset("environment.agreement", "coordination.objective")
        return {} if is_same else ignored

    def _is_default(self, path: str) -> bool:
        return bool(self.value_at(path) == self.default_at(path))

    def _derived_paths(self) -> set[str]:
        """Return the paths of the settings that were left to `EnvironmentConfig.derived_defaults`."""
        names = self.environment.derived_defaults().keys() - self.environment.model_fields_set
        return {f"environment.{name}" for name in names}

    def _paths_at_scenario_defaults(self) -> set[str]:
        environment = self.environment
        defaults = environment.dynamics.scenario_defaults()
        return {f"environment.{name}" for name in defaults if getattr(environment, name) == defaults[name]}

    def _set(self, path: str, value: Any) -> None:
        """Set the value at a dotted path in a copy of its section, which other configurations may share."""
        section, _, name = path.partition(".")
        object.__setattr__(self, section, getattr(self, section).with_value(name, value))

    def _check_rllib_support(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each setting that RLlib's algorithms do not support.

        Their replay buffers keep only the data in RLlib's episode objects, which rules out a factory.
        """
        model = self.model
        algorithm = self.training.algorithm
        replays = RLLIB_TYPES.get(algorithm)
        if model.type in ALGORITHM_SPECS and model.type != (replays or "actor_critic"):
            problem = f"{model.type!r} is a built-in algorithm and cannot be used with RLlib's {algorithm!r}"
            yield (
                "model.type",
                f"{problem} (training.algorithm). Use {replays or 'actor_critic'} or a network type, or set "
                "training.trainer to own",
            )
        for path, value in spec_for(self.learns).preconditions.items():
            if (actual := self.value_at(path)) != value:
                yield (
                    path,
                    f"must be {shown(value)} with training.algorithm {algorithm!r}, got {shown(actual)}",
                )
        if algorithm == AUCTION_PPO and self.environment.factory is None:
            yield from self.environment.auction_faults(f"with training.algorithm {algorithm!r}")
        if algorithm == "SAC" and model.type not in ALGORITHM_SPECS:
            yield "model.type", f"must be sac with training.algorithm 'SAC', got {model.type!r}"
        if replays is not None and self.environment.factory is not None:
            yield (
                "training.algorithm",
                f"must be PPO, APPO or IMPALA with environment.factory, got {algorithm!r}",
            )
        if model.recurrent_size is not None and self.environment.factory is not None:
            yield (
                "model.recurrent_size",
                f"must be null with environment.factory and RLlib's trainer, got {model.recurrent_size}. "
                "training.trainer 'own' supports it",
            )

    def _bidding_contradictions(self) -> Iterator[tuple[str, str]]:
        environment = self.environment
        bidding = self.model.bidding
        spec = bidding_spec(bidding)
        if spec.observation_type in DEADLINE_OBSERVERS and environment.patience is None:
            yield (
                "environment.patience",
                f"is required when model.bidding is {bidding!r}. Set a deadline such as 12h",
            )
        if (
            spec.needs_prices
            and environment.dynamics.known_traits
            and not environment.dynamics.has_price_trace
        ):
            yield "model.bidding", f"{bidding!r} needs a price trace. Set environment.dynamics.replay.price"

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each conflict between settings, including those in different sections."""
        environment = self.environment
        model = self.model
        training = self.training
        spec = spec_for(model.type)
        if environment.factory is not None and spec.trades:
            yield (
                "model.type",
                f"{model.type!r} trades resources, so it cannot be used with environment.factory. Choose a "
                "model that accepts flat observations, such as actor_critic",
            )
        yield from self._bidding_contradictions()
        if model.type == "communication" and training.policies != "shared":
            yield (
                "training.policies",
                f"must be 'shared' with model.type 'communication', got {training.policies!r}. Agents "
                "understand each other's messages only if they share a policy",
            )
        if spec.team_value and training.policies != "shared":
            yield (
                "training.policies",
                f"must be 'shared' with model.type {model.type!r}, got {training.policies!r}. Agent ids let "
                "the agents of a shared policy act differently",
            )
        if training.trainer == "rllib":
            yield from self._check_rllib_support()
        for name in type(self).model_fields:  # check again, now with the derived values
            for path, rule in getattr(self, name).contradictions():
                yield f"{name}.{path}", rule
        for name, other in TWO_NAMES:
            value = self.value_at(name)
            other_value = self.value_at(other)
            if value not in (None, other_value):
                yield name, f"{shown(value)} contradicts {other} {shown(other_value)}. Set only one of them"


_MARKS = dict(setting_metadata(Config))
CHANGEABLE_ON_RESUME = [
    path for path, marks in _MARKS.items() if marks.get("resumable")
]  # when a run is resumed
_DEPENDENT = {
    when: [path for path, marks in _MARKS.items() if str(when) in marks.get("applies_if", ())] for when in If
}
_DEPENDENT[If.ALLOCATION] += [  # these sections describe the allocation problem
    *(
        f"environment.{name}"
        for name in EnvironmentConfig.model_fields
        if name not in (*ALL_THIRD_PARTY, *NEIGHBOUR_SETTINGS, *RESOLVER_SETTINGS)
    ),
    *(f"coordination.{name}" for name in ("protocol", "objective")),
]

__all__ = [
    "KNOWN_MODELS",
    "TWO_NAMES",
    "About",
    "Config",
    "ContradictionError",
    "CoordinationConfig",
    "EnvironmentConfig",
    "ModelConfig",
    "Section",
    "TrainingConfig",
]
