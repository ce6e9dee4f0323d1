"""Checks that the workers play the same problem as the main process, whatever might make it differ.

The main process and one worker per node play an episode with the same seed, actions and ``EnvContext``. A
difference may be harmless, such as the order of a set, so it counts only once new processes confirm it. Those
also play a simulator that tolerates no second instance beside a worker's own.
"""

import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any

import cloudpickle
import numpy as np

from camac_dra.cluster.ray_internals import actor_id, job_actors
from camac_dra.cluster.ray_session import in_short
from camac_dra.config.schema import Config
from camac_dra.environment.third_party.instance import preserved_shared_generators
from camac_dra.environment.third_party.processes import START_SECONDS, spare_processes
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.workers.spreading import is_spread
from camac_dra.training.global_generators import preserved_global_generators, seed_global_generators
from camac_dra.utils.child_process import ChildProcess
from camac_dra.utils.errors import CamacError, ConfigurationError, WorkerStartError
from camac_dra.utils.upload.local_files import missing_files

MAX_STEPS = 200
MAX_BYTES = 2**24  # of an episode's record, which large observations reach in fewer steps
ROUNDING = 1e-5  # relative to the largest size that an entry has had so far
MIN_SIZE = 1e-10  # so that what is left of a difference of equal numbers counts as 0
MAX_GROWTH = 100.0  # of a rounding error from one array to the next, as in a chaotic system
MAX_DRIFT_STEPS = 30  # in which such an error may grow in one direction; chaos soon changes its sign
HASH_SEEDS = range(1, 8)  # enough to show another order of a set, even of two elements
SLOWDOWN = 10.0  # of a node against the main process, after which it has missed its deadline
_UNREPEATABLE = "the simulator does not repeat an episode on this machine, given the same seed and actions"

Episode = dict[str, np.ndarray]  # arrays in the order of play, by their description

logger = logging.getLogger(__name__)


def check_workers(config: Config, workers: Sequence[Any]) -> None:
    """Compare the problem of one Ray actor per node with this process's.

    The ``workers`` must be idle. Their environments and all global random generators stay as they are. A
    simulator that does not repeat gets only a warning if all workers share this node, and so its files.

    Raises:
        WorkerStartError: a node's episode differs beyond rounding, or the episodes cannot be compared.
    """
    if not (workers and config.training.check_workers):
        return
    variants = [config]
    if is_spread(config.training.num_samplers):
        variants += [variant for variant in (config.for_validation(), config.held_out()) if variant != config]
    try:
        by_node = _one_per_node(workers)
        found = next(filter(None, (_find_difference(variant, by_node) for variant in variants)), None)
    except Exception as error:  # the user's code may raise anything
        failure = f"Could not check that the workers play the same problem: {in_short(error)}"
        if _UNREPEATABLE in failure and _are_on_this_node(workers):
            logger.warning("%s", failure)
            return
        advice = "Fix that, or skip the check with --training.check_workers false"
        raise WorkerStartError(f"{failure}\n{advice}") from error
    if found is not None:
        raise WorkerStartError(
            f"{found}\nEnvironment variables do not travel to a running Ray cluster, nor do your script's "
            "changes to imported modules. Give the workers what they lack, or allow the difference with "
            "--training.check_workers false"
        )


def _are_on_this_node(workers: Sequence[Any]) -> bool:
    import ray

    here = {actor.id for actor in job_actors() if actor.node_id == ray.get_runtime_context().get_node_id()}
    return here.issuperset(map(actor_id, workers))


def _one_per_node(workers: Sequence[Any]) -> dict[str, Any]:
    import ray

    from camac_dra.cluster.nodes import node_name

    node_ids = {actor.id: actor.node_id for actor in job_actors()}
    by_id = {node_ids[actor_id(worker)]: worker for worker in workers}
    # Several nodes on one machine have the same name.
    return {
        f"{node_name(n)}, node {n['NodeID'][:6]}": by_id[n["NodeID"]]
        for n in ray.nodes()
        if n["NodeID"] in by_id
    }


def _find_difference(config: Config, workers: Mapping[str, Any]) -> str | None:
    """Describe the first node's difference, or raise `ConfigurationError` if none can be told from chance."""
    started = time.monotonic()
    own = _play(config)
    seconds = START_SECONDS + SLOWDOWN * (time.monotonic() - started)
    in_turn = task_for(config, probe=False).takes_indices()
    on_workers = partial(_call_workers, workers, seconds=seconds, in_turn=in_turn)
    if tolerates_neighbour := _tolerates_neighbour(config, own):
        episodes = on_workers(partial(_try_playing, config)).values()
        if not any(_difference(own, episode) for episode in episodes):
            return None
    if _difference(own, _play(config)):
        raise ConfigurationError(_UNREPEATABLE)
    play_anew = partial(_play_in_new_process, config, seconds)
    anew, by_node = _checked(play_anew(0)), on_workers(partial(play_anew, 0))
    if not tolerates_neighbour:  # a worker's own instance may be the cause of a failure
        by_node = {node: _checked(episode) for node, episode in by_node.items()}
    # Like a worker, a new process lacks a script's changes to modules. Only `own` shows those.
    for expected, hash_seeds in ((anew, [0]), (own, HASH_SEEDS)):
        for node, episode in by_node.items():
            if difference := _difference(expected, episode):
                if any(_difference(anew, play_anew(hash_seed)) for hash_seed in hash_seeds):
                    raise ConfigurationError(f"{_UNREPEATABLE} in another process")
                missing = _call_workers({node: workers[node]}, missing_files, seconds)[node]
                return "\n".join([f"the worker on {node} plays another problem: {difference}", *missing])
    return None


def _tolerates_neighbour(config: Config, alone: Episode) -> bool:
    """Return whether an instance repeats an episode after a second instance has come and gone."""
    try:
        return _difference(alone, _play(config, is_disturbed=True)) is None
    except ConfigurationError:
        return False


def _call_workers(
    workers: Mapping[str, Any], function: Callable[[], Any], seconds: float, in_turn: bool = False
) -> dict[str, Any]:
    """Return the result of ``function`` in each worker, which has ``seconds`` for it."""
    import ray

    results: dict[str, Any] = {}
    for nodes in [[node] for node in workers] if in_turn else [list(workers)]:
        calls = [workers[node].__ray_call__.remote(lambda actor: function()) for node in nodes]
        results.update(zip(nodes, ray.get(calls, timeout=seconds), strict=True))
    return results


def _difference(expected: Episode, episode: Episode | str) -> str | None:
    """Describe a failure or the first difference beyond rounding. Unequal lengths show in the agents."""
    if isinstance(episode, str):
        return f"the episode fails only there, with: {episode}"
    tolerance = ROUNDING
    sizes: dict[tuple[str, tuple[int, ...]], np.ndarray] = {}
    drifts: dict[tuple[str, tuple[int, ...]], tuple[Any, Any]] = {}  # the last gap, and its steps of growth
    for (name, ours), theirs in zip(expected.items(), episode.values(), strict=False):
        if ours.shape != theirs.shape:
            return f"the shape of the {name} is {theirs.shape} there, but {ours.shape} in the main process"
        series = name.partition(" in step")[0], ours.shape
        sizes[series] = np.fmax(sizes.get(series, MIN_SIZE), np.abs(ours.astype(float)))
        gap = theirs.astype(float) - ours
        last_gap, steps = drifts.get(series, (0.0, 0))
        drifts[series] = gap, (steps := np.where(gap * last_gap > last_gap**2, steps + 1, 0))
        errors = np.abs(gap) / sizes[series]
        if (differs := errors > np.where(steps > MAX_DRIFT_STEPS, ROUNDING, tolerance)).any():
            index = np.argwhere(differs)[0].tolist()
            there, here = theirs[*index], ours[*index]
            return f"entry {index} of the {name} is {there:.7g} there, but {here:.7g} in the main process"
        tolerance = max(tolerance, MAX_GROWTH * errors.max(initial=0.0))
    return None


@preserved_global_generators()
@preserved_shared_generators()
@spare_processes()
def _play(config: Config, *, is_disturbed: bool = False) -> Episode:
    """Record up to `MAX_STEPS` of an episode. If ``is_disturbed``, a second instance comes and goes."""
    seed_global_generators(0)
    task = task_for(config, probe=False)
    episode: Episode = {}
    with closing(task.make_check_env(0)) as env:
        episode["first observations"] = env.reset(0)[0].copy()
        if is_disturbed:
            with preserved_global_generators(), closing(task.make_check_env(1)) as other:
                other.reset(1)
        for step, actions in zip(range(1, MAX_STEPS + 1), task.random_actions(env), strict=False):
            result = env.step(actions)
            arrays = {
                "random actions": actions[0],
                "rewards": result.rewards[0],
                "observations": result.observations[0],
                "agents' presence": result.present[0],
                "score_metric": task.reported_score(env),
            }
            episode |= {f"{name} in step {step}": array.copy() for name, array in arrays.items()}
            if result.done[0] or sum(array.nbytes for array in episode.values()) > MAX_BYTES:
                break
    return episode


def _try_playing(config: Config) -> Episode | str:
    """Return the result of `_play`, or the message of the simulator's error."""
    try:
        return _play(config)
    except CamacError as error:
        return in_short(error)


def _checked(episode: Episode | str) -> Episode:
    if isinstance(episode, str):
        raise ConfigurationError(episode)
    return episode


def _play_in_new_process(config: Config, seconds: float, hash_seed: int) -> Episode | str:
    """Return the result of `_try_playing` in a child process, or raise `OSError` if that dies or is late."""
    variables = {"PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
    with closing(ChildProcess(_serve, variables=variables, quiet=True)) as child:
        deadline = threading.Timer(seconds, child.close)
        deadline.start()
        try:
            child.send(cloudpickle.dumps(config))
            return child.receive()
        finally:
            deadline.cancel()


def _serve(receive: Callable[[], Any], send: Callable[[object], None]) -> None:
    send(_try_playing(cloudpickle.loads(receive())))
