"""Loads trained policies for inference, without Ray or other training dependencies.

A policy can be loaded for its training environment or for a compatible one.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from gymnasium import spaces

from camac_dra.config.code_settings import (
    Trust,
    stored_config,
    untrusted_code,
    with_loaded_code_trusted,
    without_script_code,
)
from camac_dra.config.config_loader import import_callable, is_within, raw_value, with_placeholders
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import spec_for
from camac_dra.config.schema.model import MOST_LIKELY
from camac_dra.config.schema.yaml_format import inline_yaml
from camac_dra.config.validation import plain, plain_settings
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.migrations.checkpoints import drop_retired_settings
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.base import EntityModel, find_model_class, load_model
from camac_dra.models.boards import BoardModel
from camac_dra.models.checkpoints import (
    checkpoint_folder_of,
    checkpoint_name,
    find_checkpoint,
    is_builtin,
    parse_saved_settings,
    read_checkpoint,
    reporting_corruption,
)
from camac_dra.models.factory import make_actor, wrap_in_actor
from camac_dra.models.networks.choice import ChoiceNetwork
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.reloading import check_reloading
from camac_dra.models.run_status import TrainingStatus, training_status
from camac_dra.models.seeds import policy_generators, policy_seed, seeded_torch
from camac_dra.models.team import PolicyMapping
from camac_dra.models.transfer import network_of, transferred_team
from camac_dra.models.version_1 import reporting_inexact_migration
from camac_dra.utils import shell
from camac_dra.utils.calls import python_call
from camac_dra.utils.errors import CheckpointError, ModelError
from camac_dra.utils.files import StrPath
from camac_dra.utils.imports import CODE_SETTINGS, HOW_TO_TRUST


@python_call()
def load_policy(path: StrPath, *, trust: Trust = False) -> JointPolicy:
    """Load a policy from a file or folder. Its ``act(observation)`` returns the action for one observation.

    ``path`` may be a file written by ``BaseModel.save``, a checkpoint folder, a checkpoint's weights file,
    or a run folder. For a run folder, the best checkpoint is loaded, or the latest if none was evaluated. The
    checkpoint's ``action_mode`` determines whether the policy samples actions or takes the most likely one.
    ``builtin:NAME`` loads agents that come with the package.

    An unfinished run, or weights from before the first iteration, cause a warning. Weights that were never
    trained get the ``name`` ``starting_weights``.

    No code in the files is executed. If a checkpoint names a model class, that class is imported only if
    ``trust`` allows the import. So is the code of the environment in the policy's ``config``.

    Raises:
        CheckpointError: the path is missing, corrupt or unrecognised, or the model does not output actions.
    """
    folder = path if is_builtin(path) or Path(path).is_dir() else checkpoint_folder_of(path)
    if folder is not None:
        return _load_checkpoint_policy(folder, trust)
    model = load_model(path)
    if isinstance(model, PolicyNetwork):
        return JointPolicy([wrap_in_actor(model, model.action_space)])
    if model.action_size is None:
        raise CheckpointError(
            f"{path}: {type(model).__name__} was saved without output_size, so it cannot select actions"
        )
    return JointPolicy([wrap_in_actor(model, spaces.Discrete(model.action_size))])


def _load_checkpoint_policy(
    path: StrPath, trust: Trust, problem: EnvironmentConfig | None = None
) -> JointPolicy:
    """Load a checkpoint's policy, or a run's best, to act in ``problem``: by default, that of training."""
    folder = find_checkpoint(path, prefer_best=True)
    checkpoint = read_checkpoint(folder, to_act=True, problem=problem)
    config = saved_config(checkpoint.config, str(folder), trust=trust, unused=("environment", "coordination"))
    with reporting_corruption(folder):
        policy = joint_policy(config, checkpoint.team, checkpoint.weights, checkpoint.action_mode)
    return training_status(folder).apply(policy)


def joint_policy(
    config: Config,
    team: PolicyMapping,
    weights: Mapping[str, Mapping[str, torch.Tensor]],
    action_mode: str = MOST_LIKELY,
) -> JointPolicy:
    """Build a joint policy from a configuration and weights keyed by policy name.

    Raises:
        CheckpointError: the weights do not fit the networks that the configuration describes.
    """
    actors, config = make_actors(config, team)
    for name, actor in zip(team.policies, actors, strict=True):
        actor.load_inference_weights(weights[name])
    return JointPolicy(actors, team, config, action_mode)


def make_actors(config: Config, team: PolicyMapping) -> tuple[list[Actor], Config]:
    """Return each policy's network, seeded as in training, and the configuration that describes them."""
    named = _named_class(config.model.type)
    if hasattr(named, "make_policy"):  # a learner that builds its own networks
        learner = named(config.with_value("training.num_gpus", 0.0), team)
        return list(learner.policies.values()), learner.config
    seed = config.training.seed
    if config.training.trainer == "own":
        return [
            make_actor(config, team, each) for each in policy_generators(seed, len(team.policies))
        ], config
    actors = []
    for index in range(len(team.policies)):
        with seeded_torch(policy_seed(seed, index)):
            actors.append(make_actor(config, team))
    return actors, config


def check_stored_networks(config: Config, team: PolicyMapping) -> None:
    """Raise `ModelError` if a user's network would not be loaded from a checkpoint as it was trained."""
    if "." not in config.model.type and "." not in (config.model.body or ""):
        return
    team = replace(team, policies=team.policies[:1], assignment=(0,) * len(team.agent_ids))
    (trained,), _ = make_actors(config, team)

    def reload() -> Actor:
        (actor,), _ = make_actors(config.with_value("training.seed", config.training.seed ^ 1), team)
        actor.load_inference_weights(trained.inference_weights())
        return actor

    try:
        check_reloading(trained, reload, [team.observation_shape], _first_outputs)
    except ModelError as error:
        raise ModelError(f"model.type: {error}") from None


def _first_outputs(actor: Actor, observations: torch.Tensor) -> torch.Tensor:
    if not actor.memory_size:
        return actor(observations)
    outputs, _ = actor.step(observations, observations.new_zeros(len(observations), actor.memory_size))
    return outputs


def _named_class(kind: str) -> Any:
    """Return the class that a ``model.type`` names, or None for a built-in type with a standard actor."""
    if "." in kind:
        return find_model_class(kind) or import_callable(kind, "model.type")
    spec = spec_for(kind)
    return None if spec.standard_actor else import_callable(spec.learner, "model.type")


@python_call()
def load_policy_for(
    path: StrPath, problem: EnvironmentConfig, *, trust: Trust = False, env: Any = None
) -> JointPolicy:
    """Load a trained policy to control the agents of the environment that ``problem`` describes.

    The policy is read from a checkpoint folder, or from the best checkpoint of a run.

    ``problem`` may differ from the training environment in these ways:

    - It may have different agents, or a different number of agents, if all agents share one policy and
      ``observation_type`` is not ``full``.
    - It may list the same agents in another order, unless ``observation_type`` is ``full``. Each agent keeps
      its policy.
    - It may have a different number of neighbours if the network takes one input row per neighbour.
    - A third-party environment may have another topology, under the same condition, and another channel. It
      may have other agents with the same spaces if they share one policy without agent ids.
    - It may have different resources if ``observation_type`` is ``field``.
    - It may have a different number of actions if the network is a `ChoiceNetwork`.

    If the checkpoint names code to import, that code is imported only if ``trust`` allows the import.
    ``env`` is an existing vector environment of ``problem``, which saves creating one.

    Raises:
        CheckpointError: the checkpoint is missing or corrupt, does not match the problem, or names untrusted
            code.
    """
    policy = _load_checkpoint_policy(path, trust, problem)
    if env is None:
        env = VectorEnvironment(problem) if problem.factory is None else ThirdPartyFactory.of(problem)(1, 0)
        env.close()  # its spaces are all that is needed
    assert policy.team is not None
    assert policy.config is not None
    if problem.factory is not None and policy.config.environment.factory is not None:
        team = transferred_team(policy, PolicyMapping.of(env), problem, checkpoint_name(path))
        return _with_team(policy, team)
    new_team = replace(PolicyMapping.of(env), pauses_absent_agents=policy.team.pauses_absent_agents)
    differing = policy.team.differences(new_team)
    if not differing:
        return policy
    obstacle = None
    may_differ = {"agents", "observations"}
    if policy.config.environment.observation_type == "field":
        may_differ.add("resources")
    network = network_of(policy)
    if isinstance(network, ChoiceNetwork):
        may_differ.add("actions")
    if differing.keys() <= may_differ:
        obstacle = _transfer_obstacle(
            policy.config, policy.team, network, problem, new_team.observation_shape
        )
        if obstacle is None:
            if len(policy.actors) > 1:
                by_name = dict(zip(policy.team.agent_ids, policy.team.assignment, strict=True))
                assignment = tuple(by_name[name] for name in new_team.agent_ids)
                new_team = replace(new_team, policies=policy.team.policies, assignment=assignment)
            return _with_team(policy, new_team)
    raise CheckpointError(
        f"{checkpoint_name(path)}: belongs to another environment: {'; '.join(differing.values())}"
        + ("" if obstacle is None else f". To transfer a policy to other agents, {obstacle}")
    )


def _with_team(policy: JointPolicy, team: PolicyMapping) -> JointPolicy:
    """Return the networks of ``policy``, in their order, as the policies of ``team``."""
    assert policy.config is not None
    if team == policy.team:
        return policy
    weights = dict(zip(team.policies, (actor.inference_weights() for actor in policy.actors), strict=True))
    return TrainingStatus.of(policy).apply(joint_policy(policy.config, team, weights, policy.action_mode))


def _transfer_obstacle(
    trained: Config,
    team: PolicyMapping,
    network: object,
    problem: EnvironmentConfig,
    new_shape: tuple[int, ...],
) -> str | None:
    """Return why a policy cannot act in ``problem``, with observations of ``new_shape``; None if it can."""
    if trained.environment.factory is not None or problem.factory is not None:
        return "both must be built-in problems, or both third-party environments"
    kinds = (trained.environment.observation_type, problem.observation_type)
    if len(team.policies) > 1 and {*team.agent_ids} != {*problem.agent_ids}:
        return (
            f"all agents must share one policy (training.policies: shared), got {len(team.policies)} policies"
        )
    if "full" in kinds or kinds[0] != kinds[1]:
        return (
            "environment.observation_type must match training and cannot be 'full', "
            f"got {kinds[0]} in training and {kinds[1]} here"
        )
    trained_shape = team.observation_shape
    takes_rows = (
        isinstance(network, EntityModel | ChoiceNetwork | BoardModel)
        and len(trained_shape) == len(new_shape) == 2
        and trained_shape[1] == new_shape[1]
    )
    if trained_shape != new_shape and not takes_rows:
        return (
            f"the observation shape must match training, got {trained_shape} in training and {new_shape} "
            f"here for {trained.model.type}. The number of rows may differ only if model.type is attention, "
            "gnn, choice, timelines or boards"
        )
    return None


class RecordedPolicy(JointPolicy):
    """A trained policy that records its agents' observations and actions."""

    def __init__(self, policy: JointPolicy) -> None:
        """Wrap ``policy``, reusing its actor networks without copying them."""
        super().__init__(policy.actors, policy.team, policy.config, policy.action_mode)
        TrainingStatus.of(policy).apply(self)
        # Per batch of episodes and step: present (B, N), observations (B, N, ...), actions (B, N, ...).
        self._batches: list[list[tuple[np.ndarray, ...]]] = []
        self._agent_ids: list[list[str]] = []  # per batch

    def begin(self, env: Any) -> None:
        """Clear the hidden state and start recording a new batch of episodes."""
        super().begin(env)
        self._agent_ids.append(list(env.agent_ids))
        self._resource_ids = list(getattr(env, "resource_ids", ()))
        self._batches.append([])

    def actions_in(self, env: Any) -> np.ndarray:
        """Return actions for the latest observations in ``env``; record the observations and actions."""
        actions = super().actions_in(env)
        self._batches[-1].append((env.present.copy(), env.observations.copy(), actions))
        return actions

    def trajectories(self) -> dict[str, np.ndarray]:
        """Return the recorded steps in which each agent was present, concatenated over episodes.

        The keys are:

        - ``/trajectories/AGENT``: observations, (num_steps, state_dim) float32.
        - ``/actions/AGENT``: (num_steps,) int32, or float32 if actions are continuous. Actions with several
          components have shape (num_steps, parts). Bids have a price axis before the component axis.
        - ``/action_parts/PART/AGENT``: (num_steps,) one action component, named after its resource, or
          numbered if the components do not correspond to resources.
        - ``/episodes/AGENT``: the episode index, (num_steps,) int32.

        A ``/`` in a name is escaped as ``%2F``.
        """
        arrays: dict[str, list[np.ndarray]] = {}
        first = 0  # index of the batch's first episode
        for steps, agent_ids in zip(self._batches, self._agent_ids, strict=True):
            present, observations, actions = (np.stack(part, axis=1) for part in zip(*steps, strict=True))
            action_dtype = np.int32 if np.issubdtype(actions.dtype, np.integer) else np.float32
            for index, agent in enumerate(name.replace("/", "%2F") for name in agent_ids):
                # Each part is (B, T, N, ...).
                was_present = present[:, :, index]
                states = observations[:, :, index].reshape(*was_present.shape, -1)[was_present]
                agent_actions = actions[:, :, index][was_present].astype(action_dtype)
                episodes = (first + np.nonzero(was_present)[0]).astype(np.int32)
                arrays.setdefault(f"/trajectories/{agent}", []).append(states.astype(np.float32))
                arrays.setdefault(f"/actions/{agent}", []).append(agent_actions)
                for part, column in self._split_components(agent_actions).items():
                    arrays.setdefault(f"/action_parts/{part}/{agent}", []).append(column)
                arrays.setdefault(f"/episodes/{agent}", []).append(episodes)
            first += len(present)
        return {name: np.concatenate(parts) for name, parts in arrays.items()}

    def _split_components(self, actions: np.ndarray) -> dict[str, np.ndarray]:
        """Split actions (num_steps, ..., parts) into a named array per component; none for scalar actions."""
        if actions.ndim == 1:
            return {}
        names = [name.replace("/", "%2F") for name in self._resource_ids]
        if len(names) != actions.shape[-1]:
            names = [*map(str, range(actions.shape[-1]))]
        return {name: actions[..., part] for part, name in enumerate(names)}


# The configuration in a checkpoint


def saved_config(
    text: str,
    name: str,
    overrides: Mapping[str, Any] | None = None,
    *,
    trust: Trust = False,
    unused: Collection[str] = (),
) -> Config:
    """Return the configuration stored in a checkpoint, with overrides applied.

    No code that it names is imported here. All of it must be trusted (see `untrusted_code`), except a model
    class that is already imported, and the settings or sections that the caller lists as ``unused``. Those
    cannot be imported from the result unless they are trusted; see also `with_loaded_code_trusted`.

    Raises:
        CheckpointError: the configuration is not a mapping, or names untrusted code.
        ConfigurationError: a setting is invalid in this version.
    """
    with reporting_inexact_migration(name):
        settings, _ = drop_retired_settings(parse_saved_settings(text, name))
    if "environment" in unused:
        settings = with_placeholders(settings)
    if trust is not True and isinstance(training := settings.get("training"), dict):
        # A stranger's checkpoint must not switch off the check.
        training["check_memory"] = trust.training.check_memory if isinstance(trust, Config) else True
    config = stored_config(settings, overrides, trust)
    untrusted = untrusted_code(config, overrides, trust)
    if "." in config.model.type and find_model_class(config.model.type):
        config = config.with_value("model.type", plain(config.model.type))
        unused = (*unused, "model.type")
    unused = (*unused, *(options for code in unused for options in CODE_SETTINGS.get(code, ())))
    needed = {path: code for path, code in untrusted.items() if not any(is_within(path, s) for s in unused)}
    if needed:
        raise CheckpointError(f"{name}: {_refusal(needed)}")
    config = with_loaded_code_trusted(config, untrusted)
    return without_script_code(config, overrides, trust, keep_networks="environment" in unused)


def _refusal(untrusted: Mapping[str, Any]) -> str:
    """Return the message that lists a checkpoint's untrusted code, and the ways to allow it."""
    code = {path: plain_settings(value, path) for path, value in untrusted.items()}
    flags = " ".join(
        f"--{path} {shell.quote(inline_yaml(value, exact=True))}" for path, value in code.items()
    )
    listing = ", ".join(f"{path} {value!r}" for path, value in code.items())
    return (
        "the checkpoint is not trusted, so it was not loaded. Its configuration names code that would be "
        f"imported and run: {listing}. To allow only this code, pass {flags}. {HOW_TO_TRUST}"
    )


def changed_overrides(text: str, name: str, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the overrides that differ from the checkpoint's configuration."""
    settings = parse_saved_settings(text, name)
    return {
        path: value for path, value in overrides.items() if plain(raw_value(settings, path)) != plain(value)
    }
