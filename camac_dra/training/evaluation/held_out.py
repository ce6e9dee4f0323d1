"""Decides whether a scenario's test episodes are held out, and how many of them are distinct.

Recorded data are compared by content, see `Dynamics.data_records`. Generated episodes are held out by their
seed, unless nothing in them is random. The data of a run's initial agents count as its training data. For
third-party environments, see `repeats`.

Axes: E test episodes, B episodes of a batch, J records.
"""

import hashlib
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from itertools import compress, groupby
from typing import Any

import numpy as np

from camac_dra.config.code_settings import iter_strings
from camac_dra.config.data_files import data_digests
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.scenarios import KINDS
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics_api import Dynamics, Records, dynamics_class, fit_to_data
from camac_dra.environment.rewards.objective import drawn_weights
from camac_dra.environment.settings import generators
from camac_dra.training.evaluation.episodes import batch_seed
from camac_dra.utils.errors import CamacError, counted


@dataclass(frozen=True)
class DataAudit:
    """The data behind a comparison's episodes. The default describes generated, distinct episodes."""

    unit: str = "episodes"  # of the three counts
    num_played: int = 0
    num_unplayed: int = 0  # test data that no episode reaches
    num_trained_on: int | None = 0  # among the played ones; None if the training data are unavailable
    instances: tuple[int, ...] = ()  # (E,) replays of one instance have the same number

    @property
    def held_out(self) -> bool | None:
        """Whether none of the played data are training data, or None if that is unknown."""
        return None if self.num_trained_on is None else not self.num_trained_on

    @property
    def is_one_episode(self) -> bool:
        """Whether several episodes all replay one instance."""
        return len(set(self.instances)) == 1 < len(self.instances)

    @property
    def adjective(self) -> str:
        """The word that titles put before "episodes"."""
        return "held-out" if self.held_out else "test"

    def caveats(self, *, trained: bool) -> Iterator[str]:
        """Yield the sentences that limit a result. Training data matter only to ``trained`` agents."""
        if trained and self.num_played and self.num_trained_on is None:
            yield f"These {self.unit} may be training data: the training file is gone or has changed."
        if trained and self.num_trained_on:
            yield (
                f"Not held out: the agents were trained on {self.num_trained_on:,} of these {self.unit} "
                f"({self.num_played:,} in all). Evaluate them on other data."
            )
        if (distinct := len(set(self.instances))) < len(self.instances):
            yield (
                f"The {len(self.instances)} episodes replay {counted(distinct, 'instance')}. "
                "Replays count as one sample."
            )
        if self.num_unplayed:
            yield (
                f"The episodes leave out {self.num_unplayed:,} of the test data's "
                f"{self.num_played + self.num_unplayed:,} {self.unit} (training.evaluation_episodes, "
                "environment.max_episode_length)."
            )

    def to_dict(self) -> dict[str, Any]:
        """Return the entries of ``comparison.json``."""
        return {
            "held_out": self.held_out,
            "data_unit": self.unit,
            "num_played": self.num_played,
            "num_unplayed": self.num_unplayed,
            "num_trained_on": self.num_trained_on,
        }


UNAUDITED = DataAudit(num_trained_on=None)
"""The audit of a third-party environment, which may replay its training data whatever the seed."""


def training_config(policy: object) -> Config | None:
    """Return the configuration with which ``policy`` was trained, if it has one."""
    config = getattr(policy, "config", None)
    return config if isinstance(config, Config) else None


def audit_comparison(config: Config, policy: object = None, run: str | None = None) -> DataAudit:
    """Audit the test episodes of ``config``, against the training data of ``policy`` or else its own."""
    episodes = config.training.evaluation_episodes, config.training.evaluation_seed
    training = training_config(policy) or config
    return audit_episodes(config.environment.held_out(), *episodes, training, run, config.environment)


def audit_episodes(
    problem: EnvironmentConfig,
    num_episodes: int,
    seed: int,
    training: Config | None,
    run: str | None = None,
    trusted: EnvironmentConfig | None = None,
) -> DataAudit:
    """Audit the episodes that `evaluate` plays with the same arguments, without running a policy.

    ``run`` is the folder of the ``training``, whose digests show whether a file has changed since. A user's
    scenario is built from a training only if ``trusted``, or else ``problem``, names the same code.
    """
    fingerprints, batches = _survey(problem, num_episodes, seed)
    played = [key for records in batches for key in _played_keys(records)]
    audit = DataAudit(
        unit=batches[0].unit if batches else "episodes",
        num_played=len(played if batches else fingerprints),
        num_unplayed=sum(len(records.keys) for records in batches) - len(played),
        instances=tuple(np.unique(fingerprints, return_inverse=True)[1].tolist()),
    )
    if training is None:
        return audit
    masks = []  # of the played items, by training; None if its data are unknown
    for config, digests in _trainings(training, run):
        if config is None or not _code_names(config.environment) <= _code_names(trusted or problem):
            masks.append(None if batches else np.zeros(audit.num_played, bool))
            continue
        config = config.with_value("environment.dynamics.kind", str(config.environment.dynamics.kind))
        try:
            if batches:
                masks.append(_trained_on(played, config, digests))
            else:
                masks.append(np.full(audit.num_played, _is_same_instance(problem, config)))
        except CamacError:
            masks.append(None)
    known = [mask for mask in masks if mask is not None]
    count = int(np.any(known, axis=0).sum())
    return replace(audit, num_trained_on=count if count or len(known) == len(masks) else None)


def _trainings(training: Config, run: str | None) -> Iterator[tuple[Config | None, Mapping[str, str]]]:
    """Yield the settings, if known, and the files' digests of a training and of its initial agents'."""
    from camac_dra.training.persistence.lineage import earlier_trainings  # these two load torch
    from camac_dra.training.persistence.run_directory import find_run_directory, recorded_data

    folder = None if run is None else find_run_directory(run)
    yield training, {} if folder is None else recorded_data(folder)
    for earlier in earlier_trainings(training, run):
        config = earlier.config()
        if config is None or config.environment.factory is None:
            yield config, earlier.data


def _code_names(problem: EnvironmentConfig) -> set[str]:
    """Return the texts through which building the scenario may import code; none for a built-in one."""
    dynamics = problem.dynamics
    if dynamics.kind in KINDS:
        return set()
    return {dynamics.kind, *iter_strings({**dynamics.options, "evaluation": None})}


def _survey(problem: EnvironmentConfig, num_episodes: int, seed: int) -> tuple[list[str], list[Records]]:
    """Return each episode's fingerprint, and the records of each batch that has any."""
    fingerprints = []
    batches = []
    for index, (part, size) in enumerate(dynamics_class(problem).evaluation_batches(problem, num_episodes)):
        dynamics = _build(part, size)
        fingerprints += _fingerprints(dynamics, batch_seed(seed, index))
        if (records := dynamics.data_records()) is not None:
            batches.append(records)
    return fingerprints, batches


def _build(problem: EnvironmentConfig, num_envs: int) -> Dynamics:
    problem = fit_to_data(problem)
    return dynamics_class(problem)(problem, Constraints.from_config(problem), num_envs)


def _played_keys(records: Records) -> list[tuple[Hashable, Hashable]]:
    """Return the key and the alias of each played item."""
    pairs = zip(records.keys, records.aliases or records.keys, strict=True)
    return list(pairs if records.played is None else compress(pairs, records.played))


def _trained_on(
    played: Sequence[tuple[Hashable, Hashable]], training: Config, digests: Mapping[str, str]
) -> np.ndarray | None:
    """Return a mask of the ``played`` items in the training data, or None if their file has changed."""
    if (records := _build(training.environment, 1).data_records()) is None:
        return np.zeros(len(played), bool)
    if records.path in digests and digests[records.path] != data_digests(training).get(records.path):
        return None
    keys, aliases = set(records.keys), set(records.aliases or ())
    min_run = min(records.min_run, len(played), len(keys))
    mask: list[bool] = []
    for is_known, group in groupby(key in keys or alias in aliases for key, alias in played):
        length = len(list(group))
        mask += [is_known and length >= min_run] * length
    return np.array(mask, bool)


def _is_same_instance(problem: EnvironmentConfig, training: Config) -> bool:
    """Return whether generated episodes are all the same, and the same as those of the ``training``."""
    probes = 8
    ours = set(_fingerprints(_build(problem, probes), 0))
    return len(ours) == 1 and ours == set(_fingerprints(_build(training.environment, probes), 1))


def _fingerprints(dynamics: Dynamics, seed: int) -> list[str]:
    """Begin the episodes of ``reset(seed)``, and hash their start and their events until all differ."""
    rng = generators(seed)["exogenous"]
    weights = drawn_weights(dynamics.problem, rng, dynamics.num_envs)
    hashes = [hashlib.sha256(row.tobytes()) for row in weights]
    unused_rng = rng.bit_generator.state
    _update(hashes, dynamics.begin(rng, 0))
    for time in range(dynamics.episode_length):
        _update(hashes, dynamics.draw(rng, time))
        if len({each.digest() for each in hashes}) == len(hashes):
            break
    is_opaque = dynamics.problem.dynamics.kind not in KINDS and dynamics.data_records() is None
    if is_opaque and rng.bit_generator.state != unused_rng:  # its random numbers may be stored anywhere
        _update(hashes, rng.random(len(hashes)))
    return [each.hexdigest() for each in hashes]


def _update(hashes: Sequence[Any], tree: Any) -> None:
    """Add each episode's part of an array (B or 1, ...), or of a container of arrays, to its hash."""
    if is_dataclass(tree):
        tree = [getattr(tree, field.name) for field in fields(tree)]
    if isinstance(tree, dict | list | tuple):
        for part in tree.values() if isinstance(tree, dict) else tree:
            _update(hashes, part)
    elif tree is not None:
        array = np.asarray(tree)
        is_batched = array.shape[:1] == (len(hashes),)
        for index, each in enumerate(hashes):
            each.update(array[index : index + 1].tobytes() if is_batched else array.tobytes())
