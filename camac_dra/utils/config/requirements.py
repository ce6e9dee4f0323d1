"""What a configuration needs, estimated before anything is built: memory, and time until there is a result.

The figures were measured on one core; they are right to a factor of two or three, which is enough to tell a
wish from a mistake.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from camac_dra.utils.config.problem_sizes import ProblemSizes, allocation_sizes, sizes_of
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.machine import LARGEST_KEPT, gib, memory_bytes, physical_memory_bytes
from camac_dra.utils.schema import TWO_NAMES, Config
from camac_dra.utils.schema.catalog import settings
from camac_dra.utils.schema.model import ENTITY_MODELS, REPLAY_MODELS
from camac_dra.utils.time_limit import duration

SHARE = 0.8  # of the machine's memory; the rest is for everything else
MOST_SECONDS = 3600.0  # for an episode, or an iteration of training
STACK = 8 * 2**20  # bytes that a thread reserves
PROCESS = 200 * 2**20  # bytes of a process with torch and Ray that it shares with no other
CELL, AGENT, ROW = 800, 600, 100  # bytes of a resource of an agent, of its name and links, of a sampled step
STEP, LEARN, MULTIPLY = 4e-4, 4e-6, 3e-11  # seconds, the last for a multiplication
# Agents' steps, and numbers they see, in an iteration of a process, where sizes are ours to choose.
MOST_ROWS = 200_000
MOST_NUMBERS = 2**27
MAX_EVALUATION_ENVS = 32  # copies of somebody else's environment that an evaluation plays at a time
MAX_OWN_INPUTS = 4096  # inputs that are assumed for the first dense layer of a user's network
WEIGHT = 60  # bytes: a weight, its gradient and Adam's moments, and their copies to undo, to act and to save
STEP_COPIES = 4  # of one step's observations: the environment's, the last, the next and the scaled ones
LEARNED_COPIES = 3  # of a fragment in the learner: itself, scaled, and as a batch
SAMPLED_COPIES = 3  # of a fragment in a sampling process: by step, stacked, and in Ray's object store
LEAST: dict[str, object] = {  # the settings that a refusal may advise to lower, with their smallest values
    "training.num_envs": 1,
    "training.fragment_length": 1,
    "training.num_workers": 0,
    "training.batch_size": 1,
    "training.replay_buffer_size": 1,
    "training.evaluation_episodes": 1,
    "model.hidden_sizes": [1],
}


@dataclass(frozen=True)
class Needs:
    """Bytes of memory, and seconds."""

    memory: float
    seconds: float = 0.0

    def excess(self) -> float:
        """Return how many times more this is than there is."""
        memory = memory_bytes()
        return max(0.0 if memory is None else self.memory / (SHARE * memory), self.seconds / MOST_SECONDS)

    def refuse_excess(self, cause: str, to_lower: Sequence[str] = ()) -> None:
        """Raise ``ConfigurationError`` beyond the limits, naming ``cause`` and the settings to lower."""
        if self.excess() > 1.0:
            memory = memory_bytes()
            there = "" if memory is None else f"{SHARE:.0%} of this machine's {gib(memory)}, and "
            advice = f". Settings to lower: {', '.join(to_lower)}" if to_lower else ""
            raise ConfigurationError(
                f"{cause}: would need about {gib(self.memory)} of memory, and {duration(self.seconds)} "
                f"until there is a first result; must be at most {there}{duration(MOST_SECONDS)}{advice}"
            )


def refuse_excess(config: Config, estimate: Callable[[Config], Needs]) -> None:
    """Refuse a configuration that needs more than there is, and name the setting that is to blame most.

    Raises:
        ConfigurationError: with that setting, what it all needs, what there is, and the settings to lower.
    """
    needs = estimate(config)
    if needs.excess() <= 1.0:
        return

    def excess_with(path: str, value: object) -> float:
        return estimate(config.with_value(path, value)).excess()

    sizes = [path for path in settings() if isinstance(config.value_at(path), int | float | list)]
    by_default = {path: excess_with(path, config.default_at(path)) for path in sizes}
    worst = min(by_default, key=by_default.__getitem__)
    cause = f"{worst} {config.value_at(worst)}"
    if config.environment.factory is not None and by_default[worst] > 1.0:
        found = sizes_of(config.environment)
        cause = (
            f"environment.factory {config.environment.factory}, with {found.agents} agents that observe "
            f"{found.observation:,} numbers each"
        )
    lowered = {path: excess_with(path, least) for path, least in LEAST.items()}
    helpful = [
        path for path in sorted(lowered, key=lowered.__getitem__) if lowered[path] < 0.9 * needs.excess()
    ]
    aliases = [alias for alias, path in TWO_NAMES if path == worst]  # the user may have written only that
    needs.refuse_excess(cause, [*aliases, *helpful])


def to_play(config: Config, copies: int = 1) -> Needs:
    """Return the memory and time of an episode in so many copies of the allocation problem.

    An ``environment.factory`` counts as nothing: this is asked before its code is trusted.
    """
    problem = config.environment
    if problem.factory is not None:
        return Needs(0.0)
    sizes = allocation_sizes(problem)
    resources = problem.num_resources
    agents = sizes.agents
    cells = copies * agents * (resources * CELL + 8 * (sizes.observation + problem.message_delay * sizes.own))
    memory = cells + agents * (AGENT + problem.constraints.num_groups * 24)
    return Needs(memory, problem.max_episode_length * (STEP + copies * agents * resources * 5e-8))


def to_judge(config: Config) -> Needs:
    """Return the memory and time of the held-out episodes, played side by side; see also `sizes_of`."""
    episodes = config.training.evaluation_episodes
    if config.environment.factory is None:
        return to_play(config, episodes)
    rounds = math.ceil(episodes / MAX_EVALUATION_ENVS)
    return _to_step(config, math.ceil(episodes / rounds))


def to_train(
    config: Config, sizes: Callable[[Config], tuple[int, int]] | None = None, *, on_cluster: bool = False
) -> Needs:
    """Return the memory and time of training and evaluation on this machine; see `sizes_of` on factories.

    Args:
        config: the whole configuration.
        sizes: returns the copies and steps in which the algorithm samples; None: `sampled`.
        on_cluster: whether sampling processes may run on other machines, and so do not count.
    """
    problem = sizes_of(config.environment)
    training = config.training
    copies, steps = (sizes or sampled)(config)
    playing = _to_step(config, copies)
    rows = copies * steps * problem.agents * max(1, training.num_workers)
    weights, units = _network(config, problem)
    networks = {"shared": 1, "by_group": problem.groups, "per_agent": problem.agents}[training.policies]
    fragment = (steps + 1) * copies * problem.agents * _row_bytes(problem)
    memory = (
        playing.memory
        + to_judge(config).memory
        + _learning_bytes(config, problem, fragment, rows)
        + _replay_bytes(config, problem, networks)
        + networks * weights * WEIGHT
        + min(rows, training.batch_size * networks) * units * 8
        + training.torch_threads * STACK
    )
    if not on_cluster:
        sampling = PROCESS + playing.memory + SAMPLED_COPIES * fragment + networks * weights * 8
        memory += training.num_workers * sampling
    multiplying = 0.0 if training.num_gpus else 3 * weights * MULTIPLY
    return Needs(memory, max(playing.seconds, rows * (training.num_epochs or 4) * (LEARN + multiplying)))


def sampled(config: Config) -> tuple[int, int]:
    """Return the copies of the environment in a sampling process, and the steps of each in an iteration.

    They depend on the settings alone, so that a run learns the same, and resumes, on any machine.
    """
    copies = config.training.num_envs
    length = config.training.fragment_length
    sizes = allocation_sizes(config.environment)
    steps = min(MOST_ROWS, MOST_NUMBERS // sizes.observation) // sizes.agents
    copies = copies or min(32, max(1, steps // (length or 50)))
    return copies, length or min(50, max(10, steps // copies))


def _to_step(config: Config, copies: int) -> Needs:
    """Return the memory and time of so many environments; of a third-party one, only our arrays count."""
    if config.environment.factory is None:
        return to_play(config, copies)
    problem = sizes_of(config.environment)
    return Needs(STEP_COPIES * copies * problem.agents * _row_bytes(problem))


def _row_bytes(problem: ProblemSizes) -> int:
    """Return the bytes of one agent's observation and its action or action mask."""
    return 4 * problem.observation + problem.action


def _learning_bytes(config: Config, problem: ProblemSizes, fragment: int, rows: int) -> float:
    """Return the bytes of an iteration's fragments, each of ``fragment`` bytes, and of their copies."""
    fragments = fragment * max(1, config.training.num_workers)
    joint = 4 * problem.agents * problem.own if config.training.critic == "centralized" else 0
    freed = min(2 * fragments, LARGEST_KEPT)  # see `keep_freed_memory`
    return LEARNED_COPIES * fragments + freed + rows * (ROW + 2 * joint)


def _replay_bytes(config: Config, problem: ProblemSizes, networks: int) -> float:
    """Return the bytes of the replay buffers, as far as the training fills them."""
    training = config.training
    size = training.replay_buffer_size
    steps = training.num_episodes * config.environment.max_episode_length
    if config.model.type not in REPLAY_MODELS:
        return 0.0
    rows = min(size * networks, steps * problem.agents)
    # Pages are taken as they fill, but Linux refuses to reserve an array that exceeds the machine's memory.
    if size * _row_bytes(problem) > (physical_memory_bytes() or math.inf):
        rows = max(rows, size)
    copies = 3 if training.checkpoint_replay else 1  # the buffer, its snapshot and the file's bytes
    return copies * rows * (16 + 2 * _row_bytes(problem))


def _network(config: Config, problem: ProblemSizes) -> tuple[float, int]:
    """Return how many weights a policy and its critic have, and how many units their layers."""
    model = config.model
    extra = [model.recurrent_size] * 2 if model.recurrent_size else []
    if model.type in ENTITY_MODELS:
        extra += [model.attention_width, model.message_size]
    inputs = problem.row if model.type in ENTITY_MODELS else problem.observation
    widths = [inputs, *model.hidden_sizes, *extra, problem.action]
    layers = [a * b for a, b in pairwise(widths)]
    if "." in model.type:  # the user's class may read a picture with a few small filters
        layers[0] = min(layers[0], MAX_OWN_INPUTS * widths[1])
    joint = problem.agents * problem.own if config.training.critic == "centralized" else 0
    networks = 3.5 if model.type == "sac" else 2.0  # it has two critics, with targets that need no optimiser
    return networks * sum(layers) + joint * widths[1], sum(widths) + joint
