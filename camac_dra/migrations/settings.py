"""Settings that are no longer supported (retired), and their replacements.

To retire a setting, remove it from the schema and add it to `REPLACED`. If the setting never affected any
result, add it to `WITHOUT_EFFECT` instead.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import nextafter
from typing import Any

# By path: the old default, which matches the current behaviour, and advice for other values. The default and
# null are accepted silently; any other value is rejected.
REPLACED: dict[str, tuple[Any, str]] = {
    "environment.agent_indicator": (
        False,
        "use training.policies to give agents separate policies",
    ),
    "environment.default_resource_limit": (1000.0, "list every resource in environment.resource_limits"),
    "environment.weight_values": ([1.0, 2.0, 4.0], "environment.weights sets each agent's weight"),
    "environment.weight_probabilities": ([0.5, 0.3, 0.2], "environment.weights sets each agent's weight"),
    "environment.hybrid_fairness": (
        0.3,
        "set reward_function to 'weighted' and use environment.objective_weights",
    ),
    "environment.objective_scales.service": (
        1.0,
        "multiply environment.objective_weights.service by this value instead",
    ),
    "environment.objective_scales.cost": (
        1.0,
        "multiply environment.objective_weights.cost by this value instead",
    ),
    "environment.objective_scales": ({}, "environment.objective_weights sets each objective's weight"),
    "environment.slo_target": (0.9, "the target is fixed at 90 % of an agent's demand"),
    "environment.topology_options.edge_weight": (
        1.0,
        "multiply environment.message_delay by this value instead",
    ),
    "environment.dynamics.synthetic.price_phase": (1.0, "set dynamics.kind to 'replay' for custom prices"),
    "environment.dynamics.synthetic.shock_probability": (
        0.0,
        "set dynamics.kind to 'replay' for custom demand",
    ),
    "environment.dynamics.replay.random_start": (True, "set the replay option 'order' to 'sequential'"),
    "environment.dynamics.sessions.stations": (None, "environment.agent_names selects the stations"),
    "environment.dynamics.sessions.exclude_stations": ([], "environment.agent_names selects the stations"),
    "environment.dynamics.sessions.departures": (
        "announced",
        "put the true departures in the file's estimated_departure column",
    ),
    "environment.dynamics.sessions.observe_forecasts": (
        True,
        "agents observe all forecasts in the price file",
    ),
    "model.message_bits": (None, "model.message_size sets the message length"),
    "training.value_clip": (None, "use training.normalize_returns to scale the value targets"),
    "training.value_loss_coeff": (0.5, "model.learning_rate applies to both policies and critics"),
    "training.curriculum.mechanism": ([], "environment.mechanism stays fixed during training"),
    "training.curriculum.contention": ([], "environment.contention stays fixed during training"),
    "training.curriculum": ({}, "the environment settings stay fixed during training"),
    "training.learning_starts": (0, "learning begins with the first batch"),
    "training.prioritized_replay": (False, "the replay buffer is always sampled uniformly"),
    "coordination.message_loss": (0.0, "`deploy --chaos drop=0.05` drops protocol messages"),
    "coordination.message_delay": (0, "`deploy --chaos delay=0.01` delays protocol messages"),
}

# By path: the default. Other values are accepted too, and the log says once that they have no effect.
WITHOUT_EFFECT: dict[str, Any] = {
    "environment.objective_scales.fairness": 1.0,  # objectives have one scale
    "environment.dynamics.synthetic.shock_size": 2.0,  # there are no shocks
    "environment.dynamics.synthetic.shock_duration": 10,
    "training.sampler": "array",
    "training.overlap": None,
    "training.yield_to_learner": None,
    "training.learner_threads": None,
    "coordination.rounds": None,  # agreement is now exact
}

# A section's settings must precede the section.
RETIRED = {path: (default, "") for path, default in WITHOUT_EFFECT.items()} | REPLACED

# By path: the old and new names of renamed choices.
RENAMED_CHOICES: dict[str, dict[str, str]] = {
    path: {"auction": "priority"} for path in ("environment.mechanism", "coordination.conflict_resolver")
}

# At their defaults, these are no part of a run's identity, so that ``--storage`` finds runs from before them.
ADDED_SETTINGS = (
    "environment.competitive",
    "environment.custom_auction",
    "environment.dynamics.replay.price_forecast",
    "environment.dynamics.replay.price_published",
    "environment.dynamics.replay.price_table",
    "environment.dynamics.replay.price_unit",
    "environment.dynamics.sessions.price_table",
    "environment.metrics",
    "environment.own_process",
    "environment.process_timeout",
    "environment.score_metric",
    "environment.score_mode",
    "environment.test_options",
    "environment.validation_options",
    "model.bidding",
    "model.convolution",
    "model.max_mean_notes",
    "training.agent_ids",
    "training.clip_reward_outliers",
    "training.initial_checkpoint",
    "training.check_workers",
    "training.message_dropout",
    "training.rollouts_per_problem",
    "training.scale_by_problem",
    "training.switch_cost",
    "training.team_reward",
    "training.total_envs",
    "training.update_share",
)
FORMERLY_TRUE = "training.clip_reward_outliers"  # by default, up to 0.5.0; true thus names the same run
SWITCHED_OFF_ON_RESUME = ("training.agent_ids", "model.convolution")  # in a run from before they existed


@dataclass
class RetiredMessages:
    """Errors (``refused``) and warnings (``ignored``) about retired settings, keyed by the setting's path."""

    refused: dict[str, str] = field(default_factory=dict)
    ignored: dict[str, str] = field(default_factory=dict)


def migrate(settings: Mapping[str, Any]) -> tuple[dict[str, Any], RetiredMessages]:
    """Convert an old configuration to the current format, and report the unsupported settings in it.

    Returns the converted configuration, and the errors and warnings about settings that are no longer
    supported. The remaining settings are not validated.
    """
    result = _copy_nested(settings)
    for rewrite in _REWRITES:
        rewrite(result)
    retired = RetiredMessages()
    for path in RETIRED:
        section, name = _section_of(result, path)
        if name in section:
            _check_retired(path, section.pop(name), retired)
    for path, choices in RENAMED_CHOICES.items():
        section, name = _section_of(result, path)
        if isinstance(section.get(name), str) and section[name] in choices:
            section[name] = choices[section[name]]
    return result, retired


def _check_retired(path: str, value: Any, retired: RetiredMessages) -> None:
    default, detail = RETIRED[path]
    if value is None or value == default:
        return
    if path in REPLACED:
        rule = (
            f"is gone, so the value {_format_value(value)} is no longer supported; {detail}. "
            f"Remove this setting, or set it to {_format_value(default)}"
        )
        retired.refused[path] = rule
    else:
        retired.ignored[path] = f"{_format_value(value)} has no effect any more"


# Migrations that need code


def drop_idle_resolver(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's stored settings without a conflict resolver that decided nothing in its training.

    Such a run lists an objective beside a protocol. One whose resolver decides has no objective.
    """
    settings = _copy_nested(stored)
    environment, coordination = (
        _section_of(settings, f"{name}.")[0] for name in ("environment", "coordination")
    )
    agrees = coordination.get("protocol", "none") != "none" or environment.get("agreement")
    is_auction = environment.get("mechanism") == "highest_bid" or environment.get("action_type") == "priority"
    if agrees and "objective" in coordination and not is_auction:
        environment.pop("mechanism", None)
        coordination.pop("conflict_resolver", None)
    return settings


def pin_reading_version(settings: dict[str, Any], version: int) -> None:
    """Give settings that name a user's table of orders a ``reading_version``, in place, unless they have one.

    Saving a run pins the current one, so a stored run without any was trained with version 1.
    """
    options, name = _section_of(settings, "environment.dynamics.options.reading_version")
    files = (options.get("orders"), _section_of(options, "evaluation.orders")[0].get("orders"))
    if any(file and not str(file).startswith("builtin:") for file in files):
        options.setdefault(name, version)


def earlier_replay_defaults(*, has_patience: bool, has_protocol: bool, has_bids: bool) -> dict[str, Any]:
    """Return the ``environment`` defaults that a replayed trace had up to 0.5.0, and has no longer."""
    defaults = {"contention": 1.0, "backlog_limit": None if has_patience else 8.0}
    return defaults if has_protocol and not has_bids else defaults | {"max_multiple": 3.0}


def ignored_centralized_critic(sessions: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether a run with this provenance began before 0.3.0, when RLlib's critic was always local."""
    return bool(sessions) and "version" not in sessions[0]


def _keep_old_defaults(settings: dict[str, Any]) -> None:
    """Adjust a configuration saved by commit 05a069e so that its values keep their original meaning.

    That commit wrote every setting to the file, even those left at their defaults. Three of those default
    values mean something else today: ``max_multiple: 3``, ``deferral_price: null`` and, for DQN models,
    ``factored_credit: null``. If the configuration sets a coordination protocol, they are replaced with
    values that give the old behaviour.

    ``epsilon_decay`` is also converted, from a decay per finished episode to a decay per vectorised step.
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
            training["deferral_price"] = 1e9  # so high that waiting never earns a reward
        if model.get("type") == "dqn":
            training["factored_credit"] = False
    values: list[Any] = [training.get(name) for name in ("epsilon_decay", "num_envs", "num_workers")]
    values.append(environment.get("max_episode_length"))
    if all(_is_number(value) and value >= 0 for value in values) and values[-1]:
        decay, num_envs, processes, length = values
        training["epsilon_decay"] = decay ** (num_envs * max(1, processes) / length)


def _limit_all_resources(settings: dict[str, Any]) -> None:
    """Replace ``default_resource_limit`` with an explicit limit for each resource that has none."""
    environment, name = _section_of(settings, "environment.default_resource_limit")
    limits = environment.get("resource_limits")
    count = environment.get("num_resources")
    if environment.get(name) in (None, REPLACED[f"environment.{name}"][0]):
        return
    if isinstance(limits, dict) and isinstance(count, int) and count <= 1000:
        others = [f"resource_{number}" for number in range(len(limits), count)]
        environment["resource_limits"] = {**limits, **dict.fromkeys(others, environment.pop(name))}


def _name_agents_by_station(settings: dict[str, Any]) -> None:
    """Move the station list from the retired setting ``sessions.stations`` to ``agent_names``."""
    environment, _ = _section_of(settings, "environment.agent_names")
    sessions, _ = _section_of(settings, "environment.dynamics.sessions.stations")
    if environment.get("agent_names") is None and sessions.get("stations") is not None:
        environment["agent_names"] = sessions.pop("stations")


def _drop_unused_weights(settings: dict[str, Any]) -> None:
    """Drop the distribution of the agents' weights if they are fixed, or all 1 in recorded data."""
    environment, _ = _section_of(settings, "environment.weights")
    dynamics, _ = _section_of(settings, "environment.dynamics.kind")
    uniform = dynamics.get("kind") in ("replay", "sessions") and environment.get("weight_values") == [1.0]
    if uniform or environment.get("weights") is not None:
        environment.pop("weight_values", None)
        environment.pop("weight_probabilities", None)


def _drop_unused_credit(settings: dict[str, Any]) -> None:
    """Drop ``credit: marginal``, the old default, from configurations for third-party environments."""
    environment, name = _section_of(settings, "environment.credit")
    if environment.get("factory") is not None and environment.get(name) == "marginal":
        del environment[name]


def _keep_layers_for_all_resources(settings: dict[str, Any]) -> None:
    """Keep the old DQN architecture with ``factored_credit``: one network that reads all resources."""
    model = settings.get("model")
    training = settings.get("training")
    if isinstance(model, dict) and isinstance(training, dict) and training.get("factored_credit") is True:
        model.setdefault("by_resource", False)


def _keep_bids_by_queue(settings: dict[str, Any]) -> None:
    """Keep an old ``market`` model, which spells out its actions and observations, bidding by its queues."""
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
    _drop_unused_weights,
    _drop_unused_credit,
)


def _copy_nested(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: _copy_nested(value) if type(value) is dict else value for key, value in settings.items()}


def _section_of(settings: dict[str, Any], path: str) -> tuple[dict[str, Any], str]:
    """Split a setting's dotted ``path`` into the dict that holds the setting and its key in that dict.

    For example, ``"model.type"`` gives ``(settings["model"], "type")``. A missing dict is returned empty.
    """
    *sections, name = path.split(".")
    for section in sections:
        below = settings.get(section)
        settings = below if isinstance(below, dict) else {}
    return settings, name


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _format_value(value: Any) -> str:
    """Format a value as it is written in a configuration."""
    return repr(value) if isinstance(value, str) else json.dumps(value, default=str)
