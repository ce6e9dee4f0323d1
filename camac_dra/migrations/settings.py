"""Settings that earlier versions had, and what became of them.

To retire a setting, take it out of the schema and give it a line here: in `REPLACED`, or in `WITHOUT_EFFECT`
where no result depended on it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import nextafter
from typing import Any

# By path: the default, which is how things still are, and what to do for another value. The default and null
# are accepted silently, another value is refused.
REPLACED: dict[str, tuple[Any, str]] = {
    "environment.agent_indicator": (
        False,
        "training.policies gives agents that differ policies of their own",
    ),
    "environment.default_resource_limit": (1000.0, "environment.resource_limits takes one for each resource"),
    "environment.weight_values": ([1.0, 2.0, 4.0], "environment.weights has that of each agent"),
    "environment.weight_probabilities": ([0.5, 0.3, 0.2], "environment.weights has that of each agent"),
    "environment.hybrid_fairness": (0.3, "reward_function 'weighted' mixes by environment.objective_weights"),
    "environment.objective_scales.service": (1.0, "multiply environment.objective_weights.service by it"),
    "environment.objective_scales.cost": (1.0, "multiply environment.objective_weights.cost by it"),
    "environment.objective_scales": ({}, "environment.objective_weights says how much each objective counts"),
    "environment.slo_target": (0.9, "an agent succeeds that got 90 % of what it asked for"),
    "environment.topology_options.edge_weight": (1.0, "multiply environment.message_delay by it"),
    "environment.dynamics.synthetic.price_phase": (1.0, "dynamics.kind 'replay' plays any prices"),
    "environment.dynamics.synthetic.shock_probability": (0.0, "dynamics.kind 'replay' plays any demand"),
    "environment.dynamics.replay.random_start": (True, "set order to 'sequential' there"),
    "environment.dynamics.sessions.stations": (None, "environment.agent_names says which ones count"),
    "environment.dynamics.sessions.exclude_stations": ([], "environment.agent_names lists those that count"),
    "environment.dynamics.sessions.departures": (
        "announced",
        "the file's column estimated_departure can have the true ones",
    ),
    "environment.dynamics.sessions.observe_forecasts": (True, "agents see those that the price file has"),
    "model.message_bits": (None, "model.message_size says how long a message is"),
    "training.value_clip": (None, "training.normalize_returns keeps values on one scale"),
    "training.value_loss_coeff": (0.5, "model.learning_rate is the step size of policies and critics"),
    "training.curriculum.mechanism": ([], "environment.mechanism holds for the whole training"),
    "training.curriculum.contention": ([], "environment.contention holds for the whole training"),
    "training.curriculum": ({}, "the problem is the same for the whole training"),
    "training.learning_starts": (0, "learning begins with the first batch"),
    "training.prioritized_replay": (False, "whatever is remembered has the same chance to be drawn"),
    "coordination.message_loss": (0.0, "`deploy --chaos drop=0.05` loses messages of protocols"),
    "coordination.message_delay": (0, "`deploy --chaos delay=0.01` delays messages of protocols"),
}

# By path: the default, and which other values are valid. These are accepted too, and the log says once that
# they have no effect.
WITHOUT_EFFECT: dict[str, tuple[Any, str]] = {
    "environment.objective_scales.fairness": (1.0, "a number of at least 0"),  # objectives have one scale
    "environment.dynamics.synthetic.shock_size": (2.0, "a number of at least 0"),  # there are no shocks
    "environment.dynamics.synthetic.shock_duration": (10, "a whole number of at least 1"),
    "training.sampler": ("array", "one of array, stock"),
    "training.overlap": (None, "true or false"),
    "training.yield_to_learner": (None, "true or false"),
    "training.learner_threads": (None, "a whole number of at least 1"),
    "coordination.rounds": (None, "a whole number of at least 1"),  # agents agree exactly in one
}
_VALID: dict[str, Callable[[Any], bool]] = {
    "true or false": lambda value: isinstance(value, bool),
    "one of array, stock": lambda value: value in ("array", "stock"),
    "a number of at least 0": lambda value: _is_number(value) and value >= 0,
    "a whole number of at least 0": lambda value: _is_number(value) and value >= 0 and value % 1 == 0,
    "a whole number of at least 1": lambda value: _is_number(value) and value >= 1 and value % 1 == 0,
}

RETIRED = {**WITHOUT_EFFECT, **REPLACED}  # what is in a section comes before the section

# By path: choices of a setting that have another name today.
RENAMED_CHOICES: dict[str, dict[str, str]] = {
    path: {"auction": "priority"} for path in ("environment.mechanism", "coordination.conflict_resolver")
}


@dataclass
class Retired:
    """What is to be said about retired settings, by path; all others of them can be left out silently."""

    refused: dict[str, str] = field(default_factory=dict)
    ignored: dict[str, str] = field(default_factory=dict)


def migrated(settings: Mapping[str, Any]) -> tuple[dict[str, Any], Retired]:
    """Return the same configuration in today's settings; nothing else about it is checked."""
    found = _copied(settings)
    for rewrite in _REWRITES:
        rewrite(found)
    retired = Retired()
    for path in RETIRED:
        section, name = _section_of(found, path)
        if name in section:
            _judge(path, section.pop(name), retired)
    for path, choices in RENAMED_CHOICES.items():
        section, name = _section_of(found, path)
        if isinstance(section.get(name), str) and section[name] in choices:
            section[name] = choices[section[name]]
    return found, retired


def judged(overrides: Mapping[str, Any]) -> tuple[dict[str, Any], Retired]:
    """Return settings by dotted path without the retired ones that can be left out."""
    retired = Retired()
    for path in RETIRED.keys() & overrides.keys():
        _judge(path, overrides[path], retired)
    return {
        path: value for path, value in overrides.items() if path not in RETIRED or path in retired.refused
    }, retired


def _judge(path: str, value: Any, retired: Retired) -> None:
    default, rest = RETIRED[path]
    if value is None or value == default:
        return
    if path in REPLACED:
        rule = f"is gone, and must be {_shown(default)} or left out, got {_shown(value)}: {rest}"
        retired.refused[path] = rule
    elif _VALID[rest](value):
        retired.ignored[path] = f"{_shown(value)} has no effect any more"
    else:
        rule = f"has no effect any more, and must be {rest} or left out, got {_shown(value)}"
        retired.refused[path] = rule


# What takes more than a line


def _keep_old_defaults(settings: dict[str, Any]) -> None:
    """Keep what a file says that spells out defaults which mean something else today.

    Runs of commit 05a069e wrote every setting. Beside a protocol, a ``max_multiple`` of 3 and no
    ``deferral_price`` now stand for other values, and so does no ``factored_credit`` with dqn. Epsilon fell
    with every finished episode, and falls in every step that all copies of the environment make at once.
    """
    environment, model, training, coordination = (
        _section_of(settings, f"{name}.")[0] for name in ("environment", "model", "training", "coordination")
    )
    if not {"rounds", "message_loss", "message_delay"} <= coordination.keys():
        return
    if coordination.get("protocol") not in (None, "none"):
        if environment.get("max_multiple") == 3.0:
            environment["max_multiple"] = nextafter(3.0, 4.0)
        serves = environment.get("reward_function") != "fairness" and environment.get("reward_fn") is None
        if training.get("deferral_price") is None and serves:
            training["deferral_price"] = 1e9  # what is worth less than that earns nothing by waiting
        if model.get("type") == "dqn":
            training["factored_credit"] = False
    played: list[Any] = [training.get(name) for name in ("epsilon_decay", "num_envs", "num_workers")]
    played.append(environment.get("max_episode_length"))
    if all(_is_number(value) and value >= 0 for value in played) and played[-1]:
        decay, copies, processes, length = played
        training["epsilon_decay"] = decay ** (copies * max(1, processes) / length)


def _limit_all_resources(settings: dict[str, Any]) -> None:
    """Resources without a limit of their own had one in common."""
    environment, name = _section_of(settings, "environment.default_resource_limit")
    limits = environment.get("resource_limits")
    count = environment.get("num_resources")
    if environment.get(name) in (None, REPLACED[f"environment.{name}"][0]):
        return
    if isinstance(limits, dict) and isinstance(count, int) and count <= 1000:
        others = [f"resource_{number}" for number in range(len(limits), count)]
        environment["resource_limits"] = {**limits, **dict.fromkeys(others, environment.pop(name))}


def _name_agents_by_station(settings: dict[str, Any]) -> None:
    """The stations of a file that count are those that agents are named by."""
    environment, _ = _section_of(settings, "environment.agent_names")
    sessions, _ = _section_of(settings, "environment.dynamics.sessions.stations")
    if environment.get("agent_names") is None and sessions.get("stations") is not None:
        environment["agent_names"] = sessions.pop("stations")


def _drop_idle_weights(settings: dict[str, Any]) -> None:
    """Drawn weights had no effect beside fixed ones, and agents of a trace count 1 without them."""
    environment, _ = _section_of(settings, "environment.weights")
    dynamics, _ = _section_of(settings, "environment.dynamics.kind")
    alike = dynamics.get("kind") in ("replay", "sessions") and environment.get("weight_values") == [1.0]
    if alike or environment.get("weights") is not None:
        environment.pop("weight_values", None)
        environment.pop("weight_probabilities", None)


def _drop_idle_credit(settings: dict[str, Any]) -> None:
    """Credit was marginal where nothing was said, beside somebody else's environment too."""
    environment, name = _section_of(settings, "environment.credit")
    if environment.get("factory") is not None and environment.get(name) == "marginal":
        del environment[name]


def _keep_layers_for_all_resources(settings: dict[str, Any]) -> None:
    """DQN saw all resources at once, also where it learned of each by itself."""
    model = settings.get("model")
    training = settings.get("training")
    if isinstance(model, dict) and isinstance(training, dict) and training.get("factored_credit") is True:
        model.setdefault("by_resource", False)


def _keep_bids_by_queue(settings: dict[str, Any]) -> None:
    """Markets bid by queue length, also with patience. Their runs wrote out the action type."""
    environment, _ = _section_of(settings, "environment.patience")
    model, _ = _section_of(settings, "model.bidding")
    spelled_out = (environment.get("action_type"), environment.get("observation_type")) == ("bids", "partial")
    if spelled_out and model.get("type") == "market" and environment.get("patience") is not None:
        model.setdefault("bidding", "queue")


_REWRITES = (
    _keep_bids_by_queue,
    _keep_layers_for_all_resources,
    _keep_old_defaults,
    _limit_all_resources,
    _name_agents_by_station,
    _drop_idle_weights,
    _drop_idle_credit,
)


def _copied(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: _copied(value) if isinstance(value, dict) else value for key, value in settings.items()}


def _section_of(settings: dict[str, Any], path: str) -> tuple[dict[str, Any], str]:
    """Return the section that a setting is in, an empty one where there is none, and its name there."""
    *sections, name = path.split(".")
    for section in sections:
        below = settings.get(section)
        settings = below if isinstance(below, dict) else {}
    return settings, name


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _shown(value: Any) -> str:
    """Return a value as it reads in a configuration."""
    return repr(value) if isinstance(value, str) else json.dumps(value, default=str)
