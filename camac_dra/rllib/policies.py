"""Agent-to-policy mappings for RLlib, and export of RLlib-trained policies as project checkpoints."""

import logging
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from gymnasium import spaces
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner
from ray.rllib.utils.metrics import ENV_RUNNER_RESULTS, EPISODE_LEN_MAX, NUM_ENV_STEPS_SAMPLED_LIFETIME

from camac_dra.config.config_loader import (
    as_yaml,
    build_config,
    check_storable,
    describe_unsaved_code,
    unimportable_functions,
)
from camac_dra.config.schema import Config
from camac_dra.config.schema.algorithms import AUCTION_PPO
from camac_dra.config.validation import plain
from camac_dra.environment.third_party.action_parts import leaves
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import training_action_mode
from camac_dra.models.checkpoints import Checkpoint, write_checkpoint
from camac_dra.models.factory import input_shape
from camac_dra.models.team import SHARED, PolicyMapping
from camac_dra.rllib.action_inputs import network_action_space
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.connectors import (
    USE_RLLIB,
    Connectors,
    Weights,
    check_filter_is_supported,
    inspect_connectors,
    with_idle_scaler,
    with_normalized_actions,
)
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.module_parts import CONVOLUTION, NETWORK, network_config, reads_rows
from camac_dra.rllib.modules import (
    MODULES,
    BidderModule,
    NetworkModule,
    QNetworkModule,
    SoftActorCriticModule,
)
from camac_dra.rllib.running import EpisodeSummary
from camac_dra.rllib.third_party import MIN_EPISODE_LIMIT, factory_of
from camac_dra.rllib.wrappers import TrainedEnvironment, inspect_environment
from camac_dra.utils.errors import CapabilityError, ConfigurationError, check_one_of
from camac_dra.utils.files import StrPath
from camac_dra.utils.imports import SCRIPT

SHARINGS = (SHARED, "by_group", "per_agent")
MAPPING_TRIALS = 64  # number of episodes used to check that policy_mapping_fn is constant

logger = logging.getLogger(__name__)


class _SortedSet(set[str]):
    """Policy IDs in the same order in every process, since RLlib draws their weights in that order."""

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(super().__iter__()))


def policies(problem: Mapping[str, Any], sharing: str = SHARED) -> dict[str, Any]:
    """Return the keyword arguments for ``config.multi_agent``.

    Args:
        problem: the environment's configuration, as in ``env_config``.
        sharing: ``shared``, one policy for all agents; ``by_group``, one for each capacity group; or
            ``per_agent``, one for each agent.

    Raises:
        ConfigurationError: a setting is invalid, or ``by_group`` is used on a problem without groups.
    """
    check_one_of("sharing", sharing, SHARINGS, ConfigurationError)
    team = PolicyMapping.of(VectorEnvironment(problem), sharing)
    policy_by_agent = {
        agent: team.policies[policy_index]
        for agent, policy_index in zip(team.agent_ids, team.assignment, strict=True)
    }

    def policy_of(agent: str, *_: Any, **__: Any) -> str:
        return SHARED if sharing == SHARED else policy_by_agent[agent]  # held-out data may have more agents

    return {"policies": _SortedSet(team.policies), "policy_mapping_fn": policy_of}


def save_policies(algorithm: Algorithm, path: StrPath) -> None:
    """Write the trained policies as a checkpoint for `evaluate`, `deploy` and `load_policy`.

    The checkpoint stores the environment settings used in training, including conflict resolution. Its actors
    reproduce the effects of ``MeanStdFilter`` and ``normalize_actions=False``. ``MeanStdFilter`` keeps
    separate statistics for each agent, so if the filter is used, each agent gets its own copy of its policy.
    The agents sample their actions if they did so in training. An existing checkpoint is replaced.

    A ``MultiAgentEnv`` of your own is stored as ``environment.factory``, and its ``env_config`` as the option
    ``config``. Its ``max_episode_length`` is 10,000, or that of the longest recent episode if that is more.
    Tuples, sets, paths, dates and NumPy's values in ``env_config`` keep their types; other objects are
    refused.

    Raises:
        CapabilityError: a custom network, connector, env runner or environment would make the checkpoint act
            differently from the algorithm. Nothing is written.
        ConfigurationError: an agent's policy changes between episodes, or a setting cannot be saved.
        OutputError: ``path`` is not writable, or the disk is full.
    """
    environment, connectors, mapping = _inspect_env_runner(algorithm)
    modules = _trained_modules(algorithm, mapping)
    first = next(iter(modules.values()))
    team = replace(_with_policies(environment.team, mapping), rows=reads_rows(first))
    if (picture := _picture(first)) is not None:
        shape = team.observation_shape
        team = replace(team, picture=picture, observation_shape=(picture.size,), unflattened_shape=shape)
    weights = {name: _acting_weights(module, team, connectors) for name, module in modules.items()}
    unscaled = [name for name, module in modules.items() if not _scales(module.actor)]
    scales = len(unscaled) < len(modules)
    for name in unscaled if scales else ():  # frozen, or without data so far
        weights[name] = with_idle_scaler(modules[name].actor, weights[name])
    if connectors.scalers:
        pairs = zip(team.agent_ids, mapping, strict=True)
        weights = {agent: weights[name] | connectors.scalers[agent] for agent, name in pairs}
        team = _with_policies(team, list(team.agent_ids))
    problem = environment.problem
    section = _third_party_section(algorithm) if problem is None else problem.model_dump(exclude_unset=True)
    if environment.claims is not None:
        section |= {**algorithm.config.claim_settings, "mechanism": environment.claims.mechanism}
    config = _make_checkpoint_config(section, first, scales=bool(connectors.scalers) or scales)
    if algorithm.config.seed is not None:  # a comparison rebuilds the starting weights from it
        config = config.with_value("training.seed", int(algorithm.config.seed))
    steps = algorithm.metrics.peek((ENV_RUNNER_RESULTS, NUM_ENV_STEPS_SAMPLED_LIFETIME), default=0)
    checkpoint = Checkpoint(
        weights=weights,
        optimizers={},
        state={},
        config=as_yaml(config),
        metrics={},
        team=team,
        iteration=algorithm.iteration,
        env_steps=int(steps),
        action_mode=training_action_mode(config),
    )
    write_checkpoint(path, checkpoint, replace=True)
    _warn_of_new_clipping(algorithm, first.action_space, path)
    named = ("environment.factory", "environment.topology", "environment.claims")
    in_script = [setting for setting in named if (config.value_at(setting) or "").startswith(SCRIPT)]
    for setting in [*unimportable_functions(config), *in_script]:
        logger.warning("%s: %s", path, describe_unsaved_code(setting))


def _warn_of_new_clipping(algorithm: Algorithm, actions: Any, path: StrPath) -> None:
    """Name the Boxes whose bounds RLlib's own env runner has ignored, because some of them are infinite."""
    config = algorithm.config
    if algorithm.env_runner_group.env_runner_cls is not MultiAgentEnvRunner:
        return
    if config.clip_actions and not config.normalize_actions:
        return
    for box in (leaf for leaf in leaves(actions) if isinstance(leaf, spaces.Box)):
        if not box.is_bounded() and (box.bounded_below | box.bounded_above).any():
            logger.warning(
                "%s: clips its actions to %s, while RLlib sent them unclipped in training. If the "
                "environment does not clip them itself, train with PPOArrays",
                path,
                box,
            )


def _third_party_section(algorithm: Algorithm) -> dict[str, Any]:
    """Return the ``environment`` section that creates a user's ``MultiAgentEnv``."""
    factory = factory_of(algorithm.config)
    check_storable(dict(algorithm.config.env_config), "env_config")  # before validation converts any of it
    longest = algorithm.metrics.peek((ENV_RUNNER_RESULTS, EPISODE_LEN_MAX), default=0)
    graph = getattr(algorithm.config, "topology_settings", {})
    return {
        **(graph and {**graph, "topology": str(graph["topology"]), "observation_type": "graph"}),
        "factory": str(factory.path),
        "factory_options": factory.options,
        "max_episode_length": int(max(MIN_EPISODE_LIMIT, longest)),
    }


def _inspect_env_runner(algorithm: Algorithm) -> tuple[TrainedEnvironment, Connectors, list[str]]:
    """Return the environment, connectors and agents' modules of one of the env runners that collect samples.

    A league changes the mapping in the env runners, without telling the algorithm.
    """
    group = algorithm.env_runner_group
    if group.env_runner_cls not in (MultiAgentEnvRunner, ArrayEnvRunner, AuctionEnvRunner):
        raise CapabilityError(
            "env_runner_cls: checkpoints do not support the custom env runner "
            f"{group.env_runner_cls.__name__}. Instead, {USE_RLLIB}"
        )

    def inspect(runner: Any) -> tuple[TrainedEnvironment, Connectors, list[str]] | ConfigurationError:
        try:
            environment = inspect_environment(runner)
            return (
                environment,
                inspect_connectors(runner),
                _constant_mapping(runner.config, environment.own_ids),
            )
        except ConfigurationError as error:  # RLlib would terminate a remote runner that raises
            return error

    remote = group.healthy_env_runner_ids()[:1]
    (answer,) = group.foreach_env_runner(inspect, local_env_runner=not remote, remote_worker_ids=remote)
    if isinstance(answer, ConfigurationError):
        raise answer
    return answer


def _constant_mapping(config: Any, agents: Sequence[Hashable]) -> list[str]:
    """Return the ID of each agent's RLModule (N,), after checking that it stays the same across episodes."""
    trials = (EpisodeSummary().map_agents(agents, config.policy_mapping_fn) for _ in range(MAPPING_TRIALS))
    mapping = next(trials)
    for trial in trials:
        for agent, name, other in zip(agents, mapping, trial, strict=True):
            if other != name:
                raise ConfigurationError(
                    f"policy_mapping_fn: agent {agent!r} was mapped to both {name!r} and {other!r} in "
                    "different episodes. A checkpoint can store only one policy per agent. Give the env "
                    "runners a policy_mapping_fn that always returns the same policy for a given agent, or "
                    f"{USE_RLLIB}"
                )
    return mapping


def _trained_modules(algorithm: Algorithm, mapping: list[str]) -> dict[str, Any]:
    """Return the modules in ``mapping`` with the learners' weights. They must share one architecture."""
    modules = {name: algorithm.get_module(name) for name in dict.fromkeys(mapping)}
    for name, module in modules.items():
        if type(module) not in MODULES.values():
            raise CapabilityError(
                f"rl_module_spec: policy {name!r} is a {type(module).__name__}, which cannot be saved as a "
                f"checkpoint. Build the policy with network_spec, or {USE_RLLIB}"
            )
        network = module.model_config[NETWORK]
        first = modules[mapping[0]].model_config[NETWORK]
        if _picture(module) != _picture(modules[mapping[0]]):
            raise CapabilityError(
                "rl_module_spec: either all policies in a checkpoint or none must read pictures with "
                f"convolutions, but {mapping[0]!r} and {name!r} differ. Instead, {USE_RLLIB}"
            )
        if _model_settings(network) != _model_settings(first):
            raise CapabilityError(
                "rl_module_spec: all policies in a checkpoint must use the same network settings, but "
                f"{mapping[0]!r} has {first} and {name!r} has {network}. Instead, {USE_RLLIB}"
            )
    # APPO and IMPALA send new weights to remote env runners only.
    for name, weights in algorithm.learner_group.get_weights(list(modules)).items():
        modules[name].set_state(weights)
    return modules


def _model_settings(network: dict[str, Any]) -> Any:
    return plain(network_config(network).model.model_dump())  # options may hold arrays


def _picture(module: Any) -> Picture | None:
    return module.picture if isinstance(module, NetworkModule) else None


def _with_policies(team: PolicyMapping, mapping: list[str]) -> PolicyMapping:
    names = tuple(dict.fromkeys(mapping))
    return replace(team, policies=names, assignment=tuple(names.index(name) for name in mapping))


def _scales(actor: Any) -> bool:
    return actor.observation_scaler is not None and actor.observation_scaler.scales


def _acting_weights(module: Any, team: PolicyMapping, connectors: Connectors) -> Weights:
    """Return the actor's weights for a checkpoint, without those of an unused observation scaler."""
    actor = module.actor
    scales = _scales(actor)
    expected = input_shape(network_config(module.model_config[NETWORK]).model, team)
    if actor.input_shape != expected or network_action_space(module.action_space) != team.action_space:
        raise CapabilityError(
            "rl_module_spec: cannot save a checkpoint, because the network does not match the environment. "
            f"The network has input shape {actor.input_shape} and action space {module.action_space}. It "
            f"must have input shape {expected} and action space {team.action_space}. Train without "
            f"FlattenObservations and without custom spaces, or {USE_RLLIB}"
        )
    if connectors.scalers:
        check_filter_is_supported(actor, scales)
    scaler_keys = ("observation_scaler.mean", "observation_scaler.scale") if scales else ()
    weights = {
        name: value
        for name, value in actor.inference_weights().items()
        if name in scaler_keys or not name.startswith("observation_scaler.")
    }
    if connectors.normalize_actions:
        return weights
    return with_normalized_actions(actor, weights, team.action_space)


def _make_checkpoint_config(section: dict[str, Any], module: Any, *, scales: bool) -> Config:
    """Return a checkpoint configuration that describes this module's network."""
    network = dict(module.model_config[NETWORK])
    if isinstance(module, SoftActorCriticModule):
        network["type"] = "sac"
    elif "type" in network:
        network["type"] = str(network["type"])
    training: dict[str, Any] = {"normalize_observations": scales}
    if isinstance(module, QNetworkModule):  # Q-values do not define an action distribution
        training |= {"trainer": "rllib", "algorithm": "DQN"}
    if isinstance(module, BidderModule):
        training |= {"trainer": "rllib", "algorithm": AUCTION_PPO}
    if section.get("factory") is not None:  # the networks got no ids
        network[CONVOLUTION] = _picture(module) is not None
        training["agent_ids"] = False
    return build_config(
        {"environment": section, "model": network, "training": training}, refuse_unused="none"
    )
