"""The settings of the ``environment`` section that select a third-party environment."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    JsonValue,
    SerializerFunctionWrapHandler,
    model_serializer,
    model_validator,
)

from camac_dra.config.schema.base import (
    DOTTED,
    KEEPS_CODE,
    CodePath,
    ContradictionError,
    Positive,
    Section,
    setting,
    shown,
)
from camac_dra.config.schema.conditions import If
from camac_dra.config.schema.topology import SIMULATOR
from camac_dra.utils.names import canonical_name, has_portable_name

THIRD_PARTY_SETTINGS = (
    "factory",
    "factory_options",
    "validation_options",
    "test_options",
    "baselines",
    "claims",
    "yield_action",
    "competitive",
    "metrics",
    "score_metric",
    "score_mode",
    "own_process",
    "process_timeout",
)
ALL_THIRD_PARTY = (*THIRD_PARTY_SETTINGS, "max_episode_length")  # the settings that apply with a factory
# These apply too if the network reads neighbours, which sets ``observation_type`` to ``graph``.
GRAPH_SETTINGS = ("topology", "topology_options", "max_neighbors")
CHANNEL_SETTINGS = ("message_loss", "message_delay")
NEIGHBOUR_SETTINGS = ("observation_type", *GRAPH_SETTINGS, *CHANNEL_SETTINGS)
RESOLVER_SETTINGS = ("mechanism", "resource_limits", "weights")  # these apply too with ``claims``
KEYED_BY_NAME = ("resource_limits", "weights")  # their keys are resources or agents
GYMNASIUM_ID = r"([\w.]+:)?([\w-]+/)?[\w.-]+-v\d+"  # module:namespace/name-v0
INFO = "info/"  # precedes the keys of ``metrics`` among an episode's built-in metrics


def _check_factory(name: str) -> str:
    if not re.fullmatch(DOTTED, name) and not re.fullmatch(GYMNASIUM_ID, name):
        raise ValueError(
            "must be a dotted path such as package.module.function, or a Gymnasium id with its version such "
            f"as rware-tiny-2ag-v2, got {name!r}"
        )
    return name


def _by_name(setting: str, entries: Mapping[Any, Any]) -> dict[str, Any]:
    """Return a setting's entries by the `canonical_name` of their keys."""
    for key in entries:
        if not has_portable_name(key):
            rule = (
                f"the key {shown(key)} is known only by its address, which differs in other processes and "
                "when the run is opened. Give its class a __repr__, or use a string, a number or a tuple"
            )
            raise ContradictionError([(setting, rule)])
    return {canonical_name(key): value for key, value in entries.items()}


def _overlay(base: Any, top: Any) -> Any:
    if not isinstance(base, Mapping) or not isinstance(top, Mapping):
        return top
    return {**base, **{key: _overlay(base.get(key), value) for key, value in top.items()}}


class ThirdPartyProblem(Section):
    """The settings for a third-party environment.

    If ``factory`` is set, only these settings and ``max_episode_length`` apply, and with ``graph``
    observations the topology, and with ``claims`` the resolver. The other environment settings are then
    ignored and are not saved.
    """

    factory: Annotated[str, KEEPS_CODE, AfterValidator(_check_factory)] | None = setting(
        None,
        "Give a Gymnasium id, or the dotted path of a class or function that creates a PettingZoo, RLlib, "
        "Gymnasium or VMAS environment, such as mpe2.simple_spread_v4.parallel_env. It is imported, so name "
        "only code that you trust. The only other settings in this section that then apply are "
        "max_episode_length, those that need a factory, those of claims and, for a network that reads "
        "neighbours, the topology and its channel. If null, the built-in allocation problem is used.",
    )
    factory_options: dict[str, Any] = setting(
        dict,
        "These keyword arguments are passed to the factory. RLlib's env_config goes under the key config.",
        If.FACTORY,
    )
    validation_options: dict[str, Any] = setting(
        dict,
        "These arguments replace those of factory_options in validation, which chooses the best checkpoint. "
        "Nested mappings are merged.",
        If.FACTORY,
    )
    test_options: dict[str, Any] = setting(
        dict,
        "These arguments replace those of factory_options in the final comparison, evaluate and deploy. "
        "Nested mappings are merged.",
        If.FACTORY,
    )
    baselines: list[CodePath] = setting(
        list,
        "List the dotted paths of baseline policies, which are imported and compared with the trained "
        "policy. Each is a function that takes the environment and the observations by agent, and returns "
        "the actions by agent.",
        If.FACTORY,
    )
    claims: CodePath | None = setting(
        None,
        "Give the dotted path of a function(env, agent, action) that returns the amounts that an action "
        "claims, by resource. Before each step, mechanism then decides which agents give way. Each resource "
        "has a capacity of 1, unless resource_limits names it. weights applies too.",
        If.FACTORY,
    )
    yield_action: JsonValue = setting(
        None,
        "Give the action of an agent that gives way. If null, it is the lowest action that the agent's mask "
        "allows, or the continuous action nearest to 0.",
        If.CLAIMS,
    )
    competitive: bool | None = setting(
        None,
        "Score the agents by matches between sides, instead of as one team. The sides are the groups of "
        "agents with a common name prefix or, if there is only one group, the single agents. If null, a game "
        "is competitive if its returns under random play sum to zero, or if its sides' returns are opposed.",
        If.FACTORY,
        resumable=True,
    )
    metrics: dict[str, Literal["last", "sum", "mean", "total"]] = setting(
        dict,
        "Report these keys of the environment's infos, each as its last value, sum or mean over an episode's "
        "steps, for example {delay: last}. The results of several agents are averaged. A total is the sum "
        "over all steps and agents.",
        If.FACTORY,
    )
    score_metric: str | None = setting(
        None,
        "Name the metric that decides the best checkpoint, the comparison, and the ranking in benchmarks and "
        "searches: one of the scenario's episode metrics or, with a factory, a key of metrics. If null, the "
        "scenario's default or the team's return decides. Training still follows the reward.",
    )
    score_mode: Literal["min", "max"] | None = setting(
        None,
        "Say whether the lowest or the highest score_metric is best. It is required with score_metric.",
    )
    own_process: bool = setting(
        False,
        "Run each instance of the environment in a process of its own. The instances then step at the same "
        "time. Use this for a slow simulator, or one that allows only one instance per process.",
        If.FACTORY,
        resumable=True,
    )
    process_timeout: Positive = setting(
        120.0,
        "Stop with an error if an instance in its own process needs more than this many seconds for one "
        "call, such as its constructor, reset or step.",
        If.OWN_PROCESS,
        resumable=True,
    )

    @model_validator(mode="before")
    @classmethod
    def _keys_as_text(cls, data: Any) -> Any:
        """Accept a simulator's own agents and resources, such as numbers and tuples, as keys."""
        if not isinstance(data, Mapping) or data.get("claims") is None:
            return data
        mappings = (name for name in KEYED_BY_NAME if isinstance(data.get(name), Mapping))
        return {**data, **{name: _by_name(name, data[name]) for name in mappings}}

    @model_serializer(mode="wrap")
    def _serialize_applicable(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        data: dict[str, Any] = handler(self)
        if self.claims is None:  # so stored runs keep their names
            data = {name: value for name, value in data.items() if name not in ("claims", "yield_action")}
        if self.factory is None:
            return data
        names = [*ALL_THIRD_PARTY, *(NEIGHBOUR_SETTINGS if self.observes_neighbours else ())]
        if self.claims is not None:
            names += [name for name in RESOLVER_SETTINGS if data.get(name)]
        idle = [name for name in CHANNEL_SETTINGS if not data.get(name)]  # so stored runs keep their names
        return {name: data[name] for name in names if name in data and name not in idle}

    @property
    def observes_neighbours(self) -> bool:
        """Whether the agents of a third-party environment also observe their neighbours in the topology."""
        return self.factory is not None and self.value_at("observation_type") == "graph"

    @property
    def has_moving_neighbours(self) -> bool:
        """Whether the simulator, or a function of it, names the neighbours in each step."""
        topology = self.value_at("topology")
        return topology == SIMULATOR or "." in topology

    def for_validation(self) -> Self:
        """Return the environment for validation, which has ``validation_options`` applied."""
        return self._with_options(self.validation_options)

    def _with_options(self, options: Mapping[str, Any]) -> Self:
        """Return a copy that uses ``options`` over ``factory_options`` for every purpose."""
        if not options:
            return self
        merged = _overlay(self.factory_options, options)
        return self.model_copy(
            update={"factory_options": merged, "validation_options": {}, "test_options": {}}
        )

    def third_party_contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each problem with the settings of a third-party environment.

        Each baseline policy must have a unique name. If ``factory`` is set, ``max_episode_length`` must be
        set too, and ``score_metric`` must be one of ``metrics``. Every ``score_metric`` needs ``score_mode``.
        """
        names = ["trained", "random", *(path.rpartition(".")[2] for path in self.baselines)]
        for i, name in enumerate(names[2:]):
            if name in names[: i + 2]:
                yield (
                    f"baselines.{i}",
                    f"must have a unique function name, but {name!r} is already the name of another policy",
                )
        if self.has_moving_neighbours and self.value_at("topology_options.edges"):
            yield "topology_options.edges", "must be empty, because the simulator names the neighbours"
        if self.factory is not None and self.score_metric not in (None, *self.metrics):
            yield (
                "score_metric",
                f"must be a key of environment.metrics {list(self.metrics)}, got {self.score_metric!r}",
            )
        if self.score_metric is not None and self.score_mode is None:
            yield (
                "score_mode",
                f"is required with score_metric. Set min if less {self.score_metric!r} is better, or max",
            )
        if self.score_metric is None and self.score_mode is not None:
            yield "score_mode", "needs environment.score_metric. Without it, the highest score is best"
        if self.factory is not None and "max_episode_length" not in self.model_fields_set:
            yield (
                "max_episode_length",
                "is required with environment.factory. Episodes are truncated at this length, and training "
                "runs for num_episodes times this many steps",
            )
