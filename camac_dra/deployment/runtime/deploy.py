"""Deploys a checkpoint: runs its agents as Ray actors against a plant and returns a summary."""

import hashlib
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import ray

from camac_dra.cluster.ray_session import ray_session
from camac_dra.cluster.ray_settings import pinned_actor_options
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import BIDDING_SPECS
from camac_dra.config.schema.observations import observer_spec
from camac_dra.coordination.agent import Agent
from camac_dra.coordination.plant import MeasuredPlant, Plant
from camac_dra.coordination.plant_history import HISTORY_FILE
from camac_dra.deployment.learning.store import LEARNED, LearningStore
from camac_dra.deployment.runtime.connection import close_plant, describe_plant, open_plant
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.host import BatchPolicy
from camac_dra.deployment.runtime.loop import DecisionLoop
from camac_dra.deployment.runtime.report import Deployed, LearningResult
from camac_dra.deployment.runtime.reporter import Reporter, omitted_tags
from camac_dra.deployment.runtime.third_party.deployment import DEFAULT_ACTION, ThirdPartyDeployment
from camac_dra.deployment.runtime.third_party.plant import ThirdPartyPlant
from camac_dra.deployment.runtime.third_party.report import ThirdPartyDeployed
from camac_dra.deployment.runtime.user_agents.host import AgentSpec
from camac_dra.deployment.runtime.user_agents.loading import agent_path, load_agent_class
from camac_dra.environment.dynamics_api import dynamics_class, fit_to_data
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.third_party import ThirdPartyEnvironment, ThirdPartyFactory
from camac_dra.models.acting import JointPolicy, action_mode_notes
from camac_dra.models.checkpoints import find_checkpoint
from camac_dra.models.heuristics import PRICE_HEURISTICS, make_heuristic
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.models.run_status import describe_unfit
from camac_dra.reporting.progress import EventWriter, StopRequest
from camac_dra.training.evaluation.cut_off import cut_off_shares
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.own_end import find_cut_off
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.training.online_learning import learns_online, make_online_settings
from camac_dra.utils.errors import (
    AgentError,
    CamacError,
    CapabilityError,
    CheckpointError,
    ConfigurationError,
    FleetError,
    OutputError,
    PlantError,
    check_integer,
    counted,
)
from camac_dra.utils.files import StrPath, writable_directory

_ALLOCATION_OPTIONS = {  # why each does not apply to a third-party environment
    "--learn": "only agents that bid for resources can learn while they are deployed",
    "--shadow": "the environment cannot step without the agents' actions",
    "--protocol": "the agents have no requests to agree on",
    "--quorum": "each agent that answers in time keeps its own action",
    "--price": "the environment supplies all observations",
    "--evict": "there are no pods to evict",
}


@dataclass(frozen=True)
class Request:
    """The arguments of a deployment: the policy to run, the plant to run it on, and the duration."""

    checkpoint: StrPath | None  # the trained policy
    rule: str | None = None  # name of a baseline to run instead
    seed: int | None = None  # for the simulated plant and action sampling; None: training.evaluation_seed
    steps: int | None = None  # decisions; None: one episode
    plant: str | None = None  # a `PLANTS` kind and its address, or the dotted path of a factory that takes
    # (environment section, seed), or that replaces environment.factory; None: a simulated one
    options: Options = field(default_factory=Options)
    address: str | None = None  # Ray cluster address; None: start a local cluster
    log_dir: StrPath | None = None  # for TensorBoard events; None: no events
    trust: bool = False  # allow importing code that the checkpoint refers to
    learn: bool = False  # agents keep learning, and save their state in ``log_dir``
    learning_rate: float | None = None  # for online learning; None: as in training
    price_file: str | None = None  # price source for a real plant
    action_mode: str | None = None  # None: use the checkpoint's mode
    evict: bool = False  # evict pods that Kubernetes admits above their quota
    agent: str | Callable[..., Agent] | None = None  # a user's subclass of `Agent`, or its dotted path

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` if ``steps`` is invalid, or the options cannot be combined."""
        if self.steps is not None:
            check_integer("--steps:", self.steps, 1, ConfigurationError)
        if self.agent is not None:
            self._check_agent_options()
        if self.learn and (self.rule is not None or self.checkpoint is None):
            raise ConfigurationError(
                f"--learn: needs trained agents from a --checkpoint. The baseline {self.rule} has nothing "
                "to learn"
            )

    def _check_agent_options(self) -> None:
        if self.rule is not None:
            raise ConfigurationError(
                "--agent: cannot be used with --policy, because a baseline decides without agents. Pass "
                "--checkpoint, or neither for a hand-written agent"
            )
        if self.learn:
            raise ConfigurationError(
                "--agent: cannot be used with --learn, which assumes that the policy's own bids are submitted"
            )
        if self.action_mode is not None and self.checkpoint is None:
            raise ConfigurationError("--action_mode: applies only to the trained agents of a --checkpoint")


class Session(ExitStack):
    """The start-up, run and shutdown that all deployments share. Enter it, then call its methods in order.

    Attributes:
        failures: the errors of the run and of the shutdown. The first becomes the result's ``failure``.
        folder: the log folder, once `prepare` has created it.
    """

    def __init__(self, config: Config, request: Request, say: Callable[[str], None]) -> None:
        super().__init__()
        self._config = config
        self._request = request
        self._say = say
        self.failures: list[CamacError] = []
        self.folder: Path | None = None
        self._agent = None
        if request.agent is not None:
            agent = load_agent_class(request.agent, has_model=request.checkpoint is not None)
            self._agent = AgentSpec(agent, _get_seed(config, request))

    def join_cluster(self) -> None:
        """Connect to the request's cluster, if any, and lock the plant before another deployment opens it."""
        request = self._request
        if request.address is not None:
            code = [] if request.agent is None else [agent_path(request.agent)]
            self.enter_context(
                ray_session(1, request.address, configs=[self._config], code=code, say=self._say)
            )
            if request.plant and not request.options.shadow:
                self.callback(ray.kill, _lock_plant(request.plant))

    def prepare(self, plant: object) -> None:
        """Describe the plant, start Ray, and only then create the folder, so that a refusal leaves none."""
        request = self._request
        self._say(
            describe_plant(plant, request.plant, request.options.interval, shadow=request.options.shadow)
        )
        self.enter_context(
            ray_session(0 if request.rule else 1, check_memory=self._config.training.check_memory)
        )
        self.folder = None if request.log_dir is None else writable_directory(request.log_dir)

    def start[Loop: DecisionLoop[Any]](
        self,
        make_loop: Callable[..., Loop],
        steps: int | None,
        learning: LearningStore | None = None,
        omitted: tuple[str, ...] = (),
    ) -> Loop:
        """Start a loop of at most ``steps`` decisions. TensorBoard gets none of the ``omitted`` tags."""
        writer = None if self.folder is None else self.enter_context(closing(EventWriter(self.folder)))
        self._steps = steps
        self._report = Reporter(self._say, steps, learning, writer, omitted)
        outputs = {"report": self._report, "say": self._say, "folder": self.folder}
        loop = make_loop(self._request.options, **outputs, learning=learning, agent=self._agent)
        self._loop = self.enter_context(loop)
        return loop

    def run(self, is_done: Callable[[], object], goal: str | None) -> None:
        """Decide until ``is_done()``, the last step or a signal. The user is told the ``goal``, if any."""
        steps = self._steps
        self._stop = self.enter_context(StopRequest(lambda: self._say("Stopping after this decision")))
        self._say(f"Making {goal}" if goal else f"Making {counted(steps or 0, 'decision')}")
        try:
            self._loop.run(steps or sys.maxsize, lambda: bool(self._stop or is_done()))
        except (PlantError, FleetError) as error:
            self.failures.append(error)
        self._summary = self._loop.summary()

    def result[Result: Deployed](self, kind: type[Result], **fields: Any) -> Result:
        """Return the result, with further ``fields``. Call it after the shutdown, whose errors count too."""
        failure = next(iter(self.failures), self._loop.failure)
        signal, simulated = self._stop.signal_number, self._request.plant is None
        summary = replace(self._summary, agent_messages=self._loop.agent_messages)
        return kind(summary, signal, self._loop.problems, failure, self._report.figures, simulated, **fields)


def deploy(config: Config, request: Request, say: Callable[[str], None] = lambda text: None) -> Deployed:
    """Start the bus and the agents, run the decision loop, shut down and return the result.

    Ctrl-C, SIGTERM and SIGHUP stop the loop after the current decision, without waiting for a hung plant.
    An agent's error does not stop it: fallbacks stand in, and the error becomes the result's ``failure``.

    Raises:
        CapabilityError: the problem or the agents do not support an option of the request.
        CheckpointError: the checkpoint has no policy, or the policy does not match the problem.
        ConfigurationError: a setting is wrong, or the plant cannot be made.
        FleetError: agents do not start.
    """
    if request.checkpoint is None and request.rule is None and request.agent is None:
        raise ConfigurationError("nothing would decide. Give a checkpoint, a baseline or an agent")
    if config.environment.factory is not None:
        return _deploy_third_party(config, request, say)
    _check_simulated_shop(config, request)
    policy = _load_policy(config, request, say)
    task = task_for(config)
    if (scope := task.describe_deployment()) is not None:
        say(scope)
    held_out = config.environment.held_out()
    notes = dynamics_class(held_out).data_notes(held_out)  # now, since the file may change during the run
    options = request.options
    learning = None
    grants: list[np.ndarray] = []
    with Session(config, request, say) as session:
        session.join_cluster()
        problem = _deployed_problem(config)
        plant = open_plant(
            request.plant,
            problem,
            _get_seed(config, request),
            options.interval,
            shadow=options.shadow,
            price_file=request.price_file,
            reads_price=not isinstance(policy, Heuristic) or type(policy) in PRICE_HEURISTICS.values(),
            evict=request.evict,
        )
        session.callback(close_plant, plant, session.failures)
        session.prepare(plant)
        if request.learn:
            learning = _open_store(config, request, policy, plant, say)
            session.callback(_close_store, learning, session.failures)
        if session.folder is not None and isinstance(plant, MeasuredPlant) and needs_history(config):
            _keep_history(plant, request, session.folder)
        makes_schedules = plant.env.dynamics.makes_schedules
        ends_with_shop = request.steps is None and makes_schedules
        steps = None if ends_with_shop else request.steps or problem.max_episode_length
        omitted = omitted_tags(task.curves(), shadow=options.shadow)
        deployment = session.start(
            partial(Deployment, plant, policy, config.coordination), steps, learning, omitted
        )
        if learning is not None and learning.is_fresh and _is_trial(config, request):
            deployment.on_effect = lambda effect: grants.append(effect.grants)
        goal = "decisions until the shop is done" if ends_with_shop else None
        session.run(lambda: ends_with_shop and plant.env.schedules, goal)
    learned = None if learning is None else _learning_result(learning)
    shop = {"schedule": next(iter(plant.env.schedules), None), "makes_schedules": makes_schedules}
    return session.result(Deployed, learned=learned, grants=grants, data_notes=notes, **shop)


@preserved_global_generators()  # a simulator's episodes seed them
def _deploy_third_party(config: Config, request: Request, say: Callable[[str], None]) -> Deployed:
    options = request.options
    given = {
        "--learn": request.learn,
        "--shadow": options.shadow,
        "--quorum": options.quorum != Options().quorum,
        "--price": request.price_file is not None,
        "--evict": request.evict,
    }
    refuse_allocation_options(name for name, is_given in given.items() if is_given)
    problem = config.environment.held_out()
    steps = request.steps or problem.max_episode_length
    rule = request.rule
    if rule is not None and ((options.agents_per_actor or 1) > 1 or options.chaos != Options().chaos):
        raise CapabilityError(
            "--agents_per_actor and --chaos: cannot be used with --policy, which starts no processes"
        )
    with Session(config, request, say) as session:
        session.join_cluster()
        plant = ThirdPartyPlant(problem, request.plant, _get_seed(config, request), options.outage, rule)
        session.callback(plant.close)
        is_trained = rule is None and request.checkpoint is not None
        policy = load_agents(config, request, problem, say, plant.env) if is_trained else None
        session.prepare(plant)
        if rule is None:
            say(f"The fallback for dead, late or failing agents: {plant.baseline_name or DEFAULT_ACTION}")
        deployment = session.start(partial(ThirdPartyDeployment, plant, policy, config.coordination), steps)
        goal = None if request.steps else f"at most {counted(steps, 'decision')}"
        session.run(lambda: request.steps is None and deployment.episodes, goal)
    deployed = session.result(ThirdPartyDeployed)
    episodes = deployed.summary.episodes
    probe = deployed.simulated and deployed.finished
    cut_off = find_cut_off(
        ThirdPartyFactory.of(problem), len(cut_off_shares(episodes)), len(episodes), probe=probe
    )
    return replace(deployed, cut_off=cut_off)


def refuse_allocation_options(given: Iterable[str]) -> None:
    """Raise `CapabilityError` if one of the ``given`` options does not apply to a third-party environment."""
    for name in given:
        if name in _ALLOCATION_OPTIONS:
            raise CapabilityError(
                f"{name}: cannot be used with environment.factory, because {_ALLOCATION_OPTIONS[name]}"
            )


def _learning_result(store: LearningStore) -> LearningResult:
    return LearningResult(store.updates, store.accepted, None if store.folder is None else str(store.folder))


def _deployed_problem(config: Config) -> EnvironmentConfig:
    """Return the problem of the first held-out episode."""
    held_out = config.environment.held_out()
    ((problem, _),) = dynamics_class(held_out).evaluation_batches(held_out, 1)
    return fit_to_data(problem)


def _check_simulated_shop(config: Config, request: Request) -> None:
    if not dynamics_class(config.environment).makes_schedules:
        return
    if ":" in (request.plant or ""):
        raise CapabilityError(
            "plant: a running shop takes starts, and not grants. Dispatch it with "
            "camac_dra.apps.shop.running_shop.deploy_shop"
        )
    if request.options.shadow:
        raise CapabilityError(
            "--shadow: would discard the bids, so the schedule would not be the policy's. Omit it: without "
            "--plant, no real system is changed"
        )


def _get_seed(config: Config, request: Request) -> int:
    return config.training.evaluation_seed if request.seed is None else request.seed


def _is_trial(config: Config, request: Request) -> bool:
    """Return whether this deployment evaluates online learning on one simulated episode of a price trace."""
    length = config.environment.held_out().max_episode_length
    simulated = request.plant is None and not request.options.shadow
    priced = config.environment.dynamics.has_price_trace
    return request.learn and simulated and priced and request.steps in (None, length)


def _load_policy(
    config: Config, request: Request, say: Callable[[str], None]
) -> BatchPolicy | Heuristic | None:
    """Return the policy to deploy, a baseline or a checkpoint's; None for hand-written agents.

    Raise `CapabilityError` if ``--learn`` was given but the trained policy cannot learn online.
    """
    if request.rule is not None:
        return make_heuristic(request.rule, config)
    if request.checkpoint is None:
        return None
    policy = load_agents(config, request, _deployed_problem(config), say)
    if request.learn and not learns_online(policy):
        assert policy.config is not None
        kind = policy.config.model.type
        reason = "bid based on queue length" if kind == "market" else f"use model.type {kind!r}"
        online = [name for name, spec in BIDDING_SPECS.items() if spec.online_learner]
        raise CapabilityError(
            f"--learn: these agents {reason}, so they cannot learn during deployment. "
            "They can learn only from whole episodes in a simulator. "
            f"Only agents with model.bidding {' or '.join(online)} can learn online, "
            "because they learn from what they observe, without trying out actions. "
            "Train with model.type market and environment.patience (`init --patience` sets both), or omit "
            "--learn"
        )
    return policy


def load_agents(
    config: Config,
    request: Request,
    problem: EnvironmentConfig,
    say: Callable[[str], None],
    env: ThirdPartyEnvironment | None = None,
) -> JointPolicy:
    """Load the request's checkpoint for ``problem``, with its action mode and seed.

    Raises:
        CheckpointError: untrained agents, or unvalidated ones of a diverged run, would control a plant.
    """
    assert request.checkpoint is not None
    policy = load_policy_for(request.checkpoint, problem, trust=request.trust or config, env=env)
    controls_plant = request.plant is not None and not request.options.shadow
    if controls_plant and (reason := describe_unfit(policy, request.checkpoint)):
        trial = "add --shadow" if env is None else "omit --plant"
        raise CheckpointError(f"--checkpoint: must not control a real plant, because {reason}, or {trial}")
    policy.action_mode = request.action_mode or policy.action_mode
    policy.seed(_get_seed(config, request))
    for note in action_mode_notes(policy.action_mode):
        say(note)
    return policy


def _open_store(
    config: Config,
    request: Request,
    policy: BatchPolicy | Heuristic | None,
    plant: Plant,
    say: Callable[[str], None],
) -> LearningStore:
    """Open the `LearningStore`, which saves the agents' online learning progress in the log folder."""
    assert isinstance(policy, JointPolicy)
    assert request.checkpoint is not None
    folder = None if request.log_dir is None else Path(request.log_dir) / LEARNED
    checkpoint = find_checkpoint(request.checkpoint, prefer_best=True)
    store = LearningStore(
        policy, config, make_online_settings(policy, plant.env, request.learning_rate), checkpoint, folder
    )
    if store.resumed_from is not None:
        say(f"Resuming the agents' learning from {store.resumed_from}")
    if folder is not None:
        say(f"Agents learn every {store.settings.interval} decisions, and are saved in {folder}")
    return store


def needs_history(config: Config) -> bool:
    """Return whether the agents observe a plant's history, which must then outlive a deployment."""
    return observer_spec(config.environment.observation_type).needs_history


def _keep_history(plant: MeasuredPlant, request: Request, log: Path) -> None:
    """Restore the plant's history, and keep it beside the learned agents, so that it moves with them."""
    folders = [log, log / LEARNED]
    if request.checkpoint is not None and request.rule is None:
        folders.append(find_checkpoint(request.checkpoint, prefer_best=True).parent)
    target = log / LEARNED if request.learn else log
    plant.keep_history(target / HISTORY_FILE, [folder / HISTORY_FILE for folder in folders])


def _close_store(store: LearningStore, failures: list[CamacError]) -> None:
    if store.failed_update is not None:
        failures.append(AgentError(f"--learn: {store.failed_update}"))
    try:
        store.close()
    except OutputError as error:
        failures.append(OutputError(f"the latest online learning state could not be saved: {error}"))


def _lock_plant(plant: str) -> Any:
    """Return a cluster-wide lock on a plant: a named Ray actor, which also dies when this process exits."""

    class Owner:
        pass

    name = f"plant {hashlib.sha256(plant.encode()).hexdigest()[:16]}"  # its address may hold a secret
    try:
        named = ray.remote(**pinned_actor_options())(Owner)
        return named.options(name=name, namespace="camac-dra").remote()
    except ValueError:
        raise ConfigurationError(
            "--plant: another deployment on this Ray cluster is already writing to the same plant. "
            "Stop that deployment, or add --shadow to run without writing"
        ) from None
