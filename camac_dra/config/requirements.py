"""Estimate the memory that a configuration needs, and the time until it produces a first result.

The estimates are made before anything is built, from constants that were measured on one core. They are
accurate to a factor of two or three. That accuracy is sufficient to distinguish a large but feasible
configuration from one that contains a mistake.
"""

import math
from collections.abc import Callable, Sequence, Sized
from dataclasses import dataclass, replace
from itertools import pairwise

from camac_dra.config.problem_sizes import ProblemSizes, allocation_sizes, graph_size, sizes_of
from camac_dra.config.schema import TWO_NAMES, Config
from camac_dra.config.schema.algorithms import bidding_spec, spec_for
from camac_dra.config.schema.catalog import settings
from camac_dra.config.schema.model import ENTITY_MODELS
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.machine import MAX_RETAINED_BYTES, gib, memory_bytes, physical_memory_bytes
from camac_dra.utils.time_limit import duration

MEMORY_FRACTION = 0.8  # of the machine's memory; the rest is for everything else
MAX_SECONDS = 3600.0  # for an episode, or an iteration of training
STACK = 8 * 2**20  # bytes that a thread reserves
PROCESS = 200 * 2**20  # bytes of a process with torch and Ray that it shares with no other
FIRST_USE = 40 * 2**20  # bytes of library code and buffers that any training loads after its imports
NUMBA = 120 * 2**20  # bytes that a process loads for its first compiled loop
CELL = 800  # bytes per agent and resource
SLACK = 64  # further bytes for each step of patience
AGENT = 600  # bytes for an agent's name and links
ROW = 100  # bytes per sampled agent step
ROUTE_ROW = 48  # bytes per operation in an order's observation of its own route
STEP = 4e-4  # seconds per environment step
LEARN = 4e-6  # seconds to learn from one agent step
MULTIPLY = 3e-11  # seconds per multiplication
# Limits on agent steps and observed values per process and iteration, used to choose default sizes.
MAX_ROWS = 200_000
MAX_OBSERVED_VALUES = 2**27
MAX_EVALUATION_ENVS = 32  # third-party environments that an evaluation runs at once
MAX_OWN_INPUTS = 4096  # inputs that are assumed for the first dense layer behind convolutions
PICTURE_ACTIVATIONS = 250_000  # bytes that the convolutions keep per picture, for their gradients
WEIGHT = 60  # bytes: a weight, its gradient and Adam's moments, and their copies to undo, to act and to save
STEP_COPIES = 4  # of one step's observations: the environment's, the last, the next and the scaled ones
LEARNED_COPIES = 3  # of a fragment in the learner: itself, scaled, and as a batch
SAMPLED_COPIES = 3  # of a fragment in a worker: itself, and this and the previous one in Ray's object store
MINIMUM_VALUES: dict[str, object] = {  # the settings that an error may suggest lowering
    "training.num_envs": 1,
    "training.total_envs": 1,
    "training.fragment_length": 1,
    "training.num_workers": 0,
    "training.num_learners": 0,
    "training.batch_size": 1,
    "training.replay_buffer_size": 1,
    "training.evaluation_episodes": 1,
    "model.hidden_sizes": [1],
    "environment.patience": 1,
}


@dataclass(frozen=True)
class ResourceEstimate:
    """An estimate of memory in bytes and of time in seconds."""

    memory: float
    seconds: float = 0.0

    def excess(self, check_memory: bool = True) -> float:
        """Return the larger of the ratios of time and, with ``check_memory``, of memory to their limits."""
        memory = memory_bytes() if check_memory else None
        return max(
            0.0 if memory is None else self.memory / (MEMORY_FRACTION * memory), self.seconds / MAX_SECONDS
        )

    def check_requirements(
        self, cause: str, to_lower: Sequence[str] = (), *, check_memory: bool = True
    ) -> None:
        """Raise ``ConfigurationError`` if the estimate exceeds the memory limit or the time limit."""
        if self.excess(check_memory) > 1.0:
            memory = memory_bytes() if check_memory else None
            memory_limit = (
                ""
                if memory is None
                else f"The memory limit is {MEMORY_FRACTION:.0%} of this machine's {gib(memory)}. "
            )
            advice = f". Settings to lower: {', '.join(to_lower)}" if to_lower else ""
            if self.excess(check_memory=False) <= 1.0:
                advice = f". Memory is estimated: to run anyway, set training.check_memory to false{advice}"
            raise ConfigurationError(
                f"{cause}: the run is too large. It would need about {gib(self.memory)} of memory and "
                f"{duration(self.seconds)} to produce a first result. {memory_limit}The time limit is "
                f"{duration(MAX_SECONDS)}{advice}"
            )


def check_requirements(config: Config, estimate: Callable[[Config], ResourceEstimate]) -> None:
    """Reject a configuration that exceeds the memory or time limit, and name the main cause.

    Raises:
        ConfigurationError: a limit is exceeded. The message gives the setting that contributes most, the
            estimate, the limits and the settings to lower.
    """
    needs = estimate(config)
    check_memory = config.training.check_memory
    excess = needs.excess(check_memory)
    if excess <= 1.0:
        return

    def excess_with(path: str, value: object) -> float:
        return estimate(config.with_value(path, value)).excess(check_memory)

    sizes = [path for path in settings() if isinstance(config.value_at(path), int | float | list)]
    sizes.append("environment.patience")  # also if it is a duration, or given by agent
    by_default = {path: excess_with(path, config.default_at(path)) for path in sizes}
    worst = min(by_default, key=by_default.__getitem__)
    cause = f"{worst} {config.value_at(worst)}"
    if worst == "environment.patience":
        cause = f"{worst} of {sizes_of(config.environment).patience} steps"
    if config.environment.factory is not None and by_default[worst] > 1.0:
        found = sizes_of(config.environment)
        cause = (
            f"environment.factory {config.environment.factory}, with {found.agents} agents that observe "
            f"{found.observation:,} numbers each"
        )
        if excess_with("training.agent_ids", False) < 0.5 * excess:
            cause += f" and a one-hot id of {found.agents:,}, which training.agent_ids: false omits"
    uses_total = config.training.total_envs is not None and config.training.num_envs is None
    unused = "training.num_envs" if uses_total else "training.total_envs"
    lowered = {path: excess_with(path, minimum) for path, minimum in MINIMUM_VALUES.items() if path != unused}
    helpful = [path for path in sorted(lowered, key=lowered.__getitem__) if lowered[path] < 0.9 * excess]
    aliases = [alias for alias, path in TWO_NAMES if path == worst]  # the user may have written only that
    needs.check_requirements(cause, [*aliases, *helpful], check_memory=check_memory)


def estimate_episode(
    config: Config, num_envs: int = 1, sizes: ProblemSizes | None = None
) -> ResourceEstimate:
    """Estimate the memory and time for one episode in ``num_envs`` environments.

    The estimate is zero for a third-party environment (``environment.factory``). This function runs during
    validation, when the user's code is not yet trusted and must not be called. Deadlines therefore count only
    if the ``sizes`` from `sizes_of` are given.
    """
    problem = config.environment
    if problem.factory is not None:
        return ResourceEstimate(0.0)
    sizes = sizes or allocation_sizes(problem)
    resources = problem.num_resources
    agents = sizes.agents
    queues = resources * (CELL + SLACK * sizes.patience)
    cells = num_envs * agents * (queues + 8 * (sizes.observation + problem.message_delay * sizes.own))
    memory = cells + agents * (AGENT + problem.constraints.num_groups * 24)
    return ResourceEstimate(
        memory, problem.max_episode_length * (STEP + num_envs * agents * resources * 5e-8)
    )


def estimate_evaluation(config: Config) -> ResourceEstimate:
    """Estimate the memory and time for running the held-out episodes in parallel.

    If ``environment.factory`` is set, `sizes_of` imports and calls the factory, which must be trusted code.
    """
    episodes = config.training.evaluation_episodes
    if config.environment.factory is None:
        return _estimate_environments(config, episodes)
    rounds = math.ceil(episodes / MAX_EVALUATION_ENVS)
    return _estimate_environments(config, math.ceil(episodes / rounds))


def estimate_training(
    config: Config,
    sizes: Callable[[Config], tuple[int, int]] | None = None,
    *,
    features: Callable[[Config], slice | Sized] = lambda config: slice(None),
    watched: Callable[[Config], float] = lambda config: 0.0,
    sharing: str | None = None,
    on_cluster: bool = False,
) -> ResourceEstimate:
    """Estimate the memory and time that training and evaluation need on this machine.

    If ``environment.factory`` is set, `sizes_of` imports and calls the factory, which must be trusted code.

    Args:
        sizes: a function that takes the configuration and returns two numbers: the environments per sampling
            process, and the steps per rollout fragment. The default is `sampled`.
        features: the learner's `Learner.stored_features`.
        watched: the learner's `Learner.watched_bytes`.
        sharing: the learner's `Learner.sharing`. With None, workers only sample.
        on_cluster: whether workers may run on other machines. If so, their memory is left out of
            the estimate.
    """
    problem = _input_sizes(config)
    training = config.training
    num_envs, steps = (sizes or sampled)(config)
    stepping = _estimate_environments(config, num_envs)
    rows = num_envs * steps * problem.agents
    networks = {"shared": 1, "by_group": problem.groups, "per_agent": problem.agents}[training.policies]
    fragments = max(1, training.num_workers)  # that one learner trains on
    learners = 0  # besides the main process
    if training.num_workers and sharing is not None and training.trainer == "own" and not training.num_gpus:
        fragments = 1 if networks == 1 else math.ceil(fragments / networks)  # owners receive others' rows
        learners = training.num_workers
    elif training.learners_sample:
        learners = training.num_learners
    rows *= fragments
    weights, units = _network_size(config, problem)
    fragment = (steps + 1) * num_envs * problem.agents * _row_bytes(_stored_sizes(problem, features(config)))
    seen = steps * num_envs * problem.agents * watched(config)
    minibatch = min(rows, training.batch_size * networks) * (
        units * 8 + _picture_learning_bytes(config, problem)
    )
    learning = _learning_bytes(config, problem, fragments * fragment, rows) + fragments * seen + minibatch
    learning += _route_bytes(config, num_envs * fragments)
    memory = (
        FIRST_USE
        + NUMBA * (config.environment.dynamics.has_price_trace or config.environment.has_indivisible_grants)
        + stepping.memory
        + estimate_evaluation(config).memory
        + (0.0 if learners else learning)
        + _replay_bytes(config, problem, networks)
        + networks * weights * WEIGHT
        + training.torch_threads * STACK
    )
    if not on_cluster:
        sampling = PROCESS + stepping.memory + SAMPLED_COPIES * fragment + networks * weights * 8
        compiles_loops = bidding_spec(config.model.bidding).compiles_loops
        sampling += NUMBA * (compiles_loops or config.environment.has_indivisible_grants)
        memory += training.num_samplers * sampling + learners * (learning + networks * weights * WEIGHT)
    multiplying = 0.0 if training.num_gpus else 3 * weights * MULTIPLY
    return ResourceEstimate(
        memory, max(stepping.seconds, rows * (training.num_epochs or 4) * (LEARN + multiplying))
    )


def _input_sizes(config: Config) -> ProblemSizes:
    """Return a problem's sizes as the networks see them: with ids, neighbours and smaller pictures."""
    sizes = sizes_of(config.environment)
    if config.reads_pictures and sizes.picture:
        sizes = replace(sizes, observation=sizes.picture, own=sizes.picture)
    else:
        sizes = replace(sizes, picture=0, value_bytes=4)
    training = config.training
    if config.environment.observes_neighbours:
        own = sizes.own + sizes.agents * config.rows_have_ids
        return replace(sizes, observation=graph_size(config.environment, sizes.agents, own), row=own, own=own)
    if config.environment.factory is None or training.agent_ids is False or training.policies == "per_agent":
        return sizes
    return replace(sizes, observation=sizes.observation + sizes.agents, own=sizes.own + sizes.agents)


def _stored_sizes(problem: ProblemSizes, features: slice | Sized) -> ProblemSizes:
    """Return a problem's sizes with only these ``features`` in an observation."""
    kept = range(problem.observation)[features] if isinstance(features, slice) else features
    return replace(problem, observation=len(kept))


def _picture_learning_bytes(config: Config, problem: ProblemSizes) -> int:
    """Estimate the bytes that one row of a minibatch needs for its pictures and their convolutions."""
    if not problem.picture:
        return 0
    pictures = 2 + problem.agents * (config.training.critic == "centralized")
    return pictures * (_row_bytes(problem) + min(PICTURE_ACTIVATIONS, 100 * problem.observation))


def sampled(config: Config) -> tuple[int, int]:
    """Return the number of environments per worker, and the rollout fragment length.

    Both numbers depend only on the settings, not on the hardware. A run therefore has the same iterations on
    any machine, and can be resumed on any machine.
    """
    training = config.training
    length = training.fragment_length
    sizes = allocation_sizes(config.environment)
    steps = min(MAX_ROWS, MAX_OBSERVED_VALUES // sizes.observation) // sizes.agents
    default_total = min(32, max(1, steps // (length or 50)))
    if spec_for(config.learns).repeats_problems:
        problems = math.ceil(envs_per_worker(config, default_total) / training.rollouts_per_problem)
        return problems * training.rollouts_per_problem, config.environment.max_episode_length
    undivided = training.num_envs or training.total_envs or default_total  # workers do not change the length
    return envs_per_worker(config, default_total), length or min(50, max(10, steps // undivided))


def envs_per_worker(config: Config, default_total: int) -> int:
    """Return ``training.num_envs``, or one worker's share of ``training.total_envs`` or ``default_total``."""
    training = config.training
    if training.num_envs is not None:
        return training.num_envs
    if training.trainer == "rllib" and training.total_envs is None and not training.learners_sample:
        return default_total
    return math.ceil((training.total_envs or default_total) / max(1, training.num_samplers))


def _estimate_environments(config: Config, num_envs: int) -> ResourceEstimate:
    """Estimate the memory and time that ``num_envs`` environments need.

    For a third-party environment, the estimate covers only the arrays of observations and actions.
    """
    problem = sizes_of(config.environment)
    if config.environment.factory is None:
        return estimate_episode(config, num_envs, problem)
    if config.environment.observes_neighbours:
        problem = _input_sizes(config)
    elif not config.reads_pictures:
        problem = replace(problem, value_bytes=4)
    return ResourceEstimate(
        num_envs * (STEP_COPIES * problem.agents * _row_bytes(problem) + problem.process_bytes)
    )


def _row_bytes(problem: ProblemSizes) -> int:
    """Return the size in bytes of one agent's observation plus its action or action mask."""
    return problem.value_bytes * problem.observation + problem.action


def _learning_bytes(config: Config, problem: ProblemSizes, fragments: int, rows: int) -> float:
    """Estimate the bytes that the learner needs for one iteration's samples, including its copies of them.

    ``fragments`` is their size in bytes, and ``rows`` their number of agent steps.
    """
    joint = (
        problem.value_bytes * problem.agents * problem.own if config.training.critic == "centralized" else 0
    )
    freed = min(2 * fragments, MAX_RETAINED_BYTES)  # see `keep_freed_memory`
    return LEARNED_COPIES * fragments + freed + rows * (ROW + 2 * joint)


def _route_bytes(config: Config, episodes: int) -> float:
    """Estimate the bytes of talking orders' rows. Each step stores half of the operations, on average."""
    problem = config.environment
    if problem.dynamics.options.get("observation") != "own_route":
        return 0.0
    training = config.training
    copies = 2.0 + 2.0 * bool(
        (training.num_workers or training.num_learners) and not training.learners_sample
    )
    copies *= 1.0 + training.message_dropout * problem.num_agents / 8  # lossy bidders' own views
    return copies * ROUTE_ROW * episodes * problem.max_episode_length**2 / 2


def _replay_bytes(config: Config, problem: ProblemSizes, networks: int) -> float:
    """Estimate the bytes of the replay buffers. A short run normally counts only its transitions."""
    training = config.training
    size = training.replay_buffer_size
    steps = training.num_episodes * config.environment.max_episode_length
    if not spec_for(config.model.type).replay_buffer:
        return 0.0
    rows = min(size * networks, steps * problem.agents)
    # Pages are taken as they fill, but Linux refuses to reserve an array that exceeds the machine's memory.
    if size * _row_bytes(problem) > (physical_memory_bytes() or math.inf):
        rows = max(rows, size)
    duplicates = 3 if training.checkpoint_replay else 1  # the buffer, its snapshot and the file's bytes
    return duplicates * rows * (16 + 2 * _row_bytes(problem))


def _network_size(config: Config, problem: ProblemSizes) -> tuple[float, int]:
    """Estimate the size of a policy network and its critic, as (number of weights, number of neurons)."""
    model = config.model
    extra = [model.recurrent_size] * 2 if model.recurrent_size else []
    if model.type in ENTITY_MODELS:
        extra += [model.attention_width, model.message_size]
    by_row = model.type in ENTITY_MODELS or not bidding_spec(model.bidding).layers_read_queue
    inputs = problem.row if by_row else problem.observation
    widths = [inputs, *model.hidden_sizes, *extra, problem.action]
    layers = [a * b for a, b in pairwise(widths)]
    if "." in model.type or problem.picture:  # the user's class may have convolutions too
        layers[0] = min(layers[0], MAX_OWN_INPUTS * widths[1])
    joint = problem.agents * problem.own if config.training.critic == "centralized" else 0
    if problem.picture:  # the networks see only their features
        joint = min(joint, MAX_OWN_INPUTS)
        widths[0] = min(widths[0], MAX_OWN_INPUTS)
    return spec_for(model.type).networks * sum(layers) + joint * widths[1], sum(widths) + joint
