"""The driver's record of online learning: every agent's latest state, in memory and as checkpoints.

Each actor sends its state to the driver after every update, because an actor may die and its node may share
no folder with the driver. The checkpoints have the same format as training checkpoints, with one policy per
agent.
"""

import json
import logging
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from camac_dra.config.config_loader import as_yaml
from camac_dra.config.schema import Config
from camac_dra.deployment.learning.background import LearningProgress
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import (
    METRICS,
    WEIGHTS,
    Checkpoint,
    read_checkpoint,
    read_manifest,
    read_part,
)
from camac_dra.models.files import reporting_corruption, tensors_to_arrays
from camac_dra.training.online.learner import LearnerState, OnlineSettings
from camac_dra.training.online_learning import make_online_learner
from camac_dra.training.persistence.run_directory import CheckpointStore, lock_directory
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.files import writable_directory

LEARNED = "learned"  # in the deployment's log folder
ONLINE_LEARNING_CAVEAT = (
    "These agents kept learning during a deployment. If that deployment covered the same period as this "
    "evaluation, the data is no longer held out. In that case, the results for both the frozen and the "
    "learning agents are too optimistic. For a fair test, evaluate them on newer tables."
)
_DECISIONS_KEY = "online_decisions"  # in a checkpoint's metrics
_ABSENT_KEY = "online_absent"  # in a checkpoint's state
_CHECKPOINTS_KEPT = 2  # so that a save never deletes a checkpoint that is being read
_SAVE_SECONDS = 30.0  # minimum time between checkpoints; one takes a third of a second for 30 agents
_log = logging.getLogger(__name__)


def weights_digest(checkpoint: Path) -> str:
    """Return the SHA-256 of a checkpoint's weights, which identifies the checkpoint even if it is moved."""
    return read_manifest(checkpoint).hashes.get(WEIGHTS, "")


def has_learned_online(checkpoint: Path) -> bool:
    """Return whether the agents in a checkpoint were updated by online learning during a deployment."""
    with reporting_corruption(checkpoint):
        return bool(json.loads(read_part(read_manifest(checkpoint), METRICS)).get(_DECISIONS_KEY))


class LearningStore:
    """Collects the results of online learning from the actors, and saves them as checkpoints.

    Checkpoints are written in a background thread. Call `close` when done.

    Attributes:
        settings: the online learning hyperparameters.
        folder: the checkpoint folder, or None to write nothing.
        resumed_from: the checkpoint from which learning resumed, which an earlier deployment saved in
            ``folder``. None if there was no such checkpoint.
        is_fresh: True if the agents have never learned online before this deployment.
        problems: how often each error message occurred, for failed updates and failed saves.
        failed_update: the message of the latest update that raised an error, if any.
    """

    def __init__(
        self,
        policy: JointPolicy,
        config: Config,
        settings: OnlineSettings,
        checkpoint: Path,
        folder: Path | None,
    ) -> None:
        """Create the store, and load the state from which online learning starts.

        If an earlier deployment saved its progress in ``folder``, learning resumes from the latest save.
        Otherwise, it starts from ``checkpoint``, the checkpoint from which ``policy`` was loaded. Agents are
        matched by name. The state of those that are not deployed is kept until they return.

        Raises:
            CheckpointError: the folder is in use or damaged, or the learning saved in it did not start from
                ``checkpoint``.
            OutputError: the folder cannot be written.
        """
        assert policy.team is not None
        assert policy.config is not None
        self.settings = settings
        self.folder = folder
        self.resumed_from: Path | None = None
        self.problems: Counter[str] = Counter()
        self.failed_update: str | None = None
        self._absent: dict[str, LearnerState] = {}  # of earlier deployments' agents, by name
        names = policy.team.agent_ids
        agents = range(len(names))
        self._team = replace(policy.team, policies=names, assignment=tuple(agents))
        training = policy.config.training.with_value("policies", "per_agent")
        self._config = as_yaml(config.model_copy(update={"model": policy.config.model, "training": training}))
        self._origin = weights_digest(checkpoint)
        self._lock = None if folder is None else lock_directory(writable_directory(folder))
        self._checkpoints = None if folder is None else CheckpointStore(folder, _CHECKPOINTS_KEPT)
        self._iteration_offset = 0  # keeps checkpoint numbers rising when agents are removed
        try:
            self._state = make_online_learner(policy, agents, settings).get_state()
            self._restore(policy, checkpoint)
        except BaseException:
            self._unlock()
            raise
        self.is_fresh = not self._state["steps"].any()
        self._executor = ThreadPoolExecutor(1, "camac-checkpoints")
        self._saving: Future[None] | None = None
        self._saved_at = -np.inf
        self._unsaved = True
        self._metrics: dict[str, float] = {}
        self.updates = 0  # per-agent updates in this deployment
        self.accepted = 0

    def _restore(self, policy: JointPolicy, checkpoint: Path) -> None:
        """Load any earlier progress, from the folder's latest save or else from ``checkpoint``."""
        latest = None if self._checkpoints is None else self._checkpoints.latest()
        source = latest or checkpoint
        stored = read_checkpoint(source)
        if latest is not None:
            inside = checkpoint.resolve().parent == latest.resolve().parent
            if not inside and stored.state.get("origin") != self._origin:
                raise CheckpointError(
                    f"{self.folder}: contains an earlier online learning run that did not start from the "
                    f"checkpoint {checkpoint}. To start a new run, choose a different --log. To continue the "
                    f"earlier run, pass --checkpoint {self.folder}"
                )
            self._origin = stored.state.get("origin", self._origin)
            self.resumed_from = latest
        if "online" in stored.state:
            with reporting_corruption(source):
                self._restore_agents(policy, stored)
        if latest is not None:
            self._iteration_offset = stored.iteration - int(self._state["steps"].sum())

    def _restore_agents(self, policy: JointPolicy, stored: Checkpoint) -> None:
        """Give each agent the state that was saved under its name, if there is one."""
        online = tensors_to_arrays(stored.state["online"])
        saved = {name: tensors_to_arrays(state) for name, state in stored.state.get(_ABSENT_KEY, {}).items()}
        for row, name in enumerate(stored.team.agent_ids):
            saved[name] = {key: values[[row]] for key, values in online.items()}
        names = self._team.agent_ids
        if added := [name for name in names if name not in saved]:
            _log.warning("The agents %s are new, and start from the deployed checkpoint", ", ".join(added))
        agents = [agent for agent, name in enumerate(names) if name in saved]
        states = [saved.pop(names[agent]) for agent in agents]
        self._absent = saved
        if not agents:
            return
        learner = make_online_learner(policy, agents, self.settings)  # checks the shapes
        learner.set_state({key: np.concatenate([state[key] for state in states]) for key in online})
        for name, values in learner.get_state().items():
            self._state[name][agents] = values

    def get_agent_state(self, agents: np.ndarray) -> LearnerState:
        """Return a copy of the latest learner state of the agents with the given indices (n,)."""
        return {name: values[agents] for name, values in self._state.items()}

    def add(self, agents: np.ndarray, progress: LearningProgress) -> None:
        """Record an actor's report on the online learning of its agents, given their indices (n,)."""
        if progress.error is not None:
            self.failed_update = progress.error
            self._record_problem(progress.error)
        if progress.state is None:
            return
        for name, values in progress.state.items():
            self._state[name][agents] = values
        self._unsaved = True
        if progress.update is None:
            return
        self.updates += len(agents) - progress.update.skipped
        self.accepted += int(progress.update.accepted.sum())
        for agent, loss in zip(agents.tolist(), progress.update.loss.tolist(), strict=True):
            name = self._team.agent_ids[agent]
            self._metrics[f"agent_accepted_updates/{name}"] = self._state["accepted"][agent]
            if np.isfinite(loss):
                self._metrics[f"agent_loss/{name}"] = loss

    def pop_metrics(self) -> dict[str, float]:
        """Return and clear the TensorBoard metrics recorded since this method was last called."""
        metrics = self._metrics
        self._metrics = {}
        if losses := [value for tag, value in metrics.items() if tag.startswith("agent_loss/")]:
            metrics["0_learning/loss"] = float(np.mean(losses))
            metrics["0_learning/accepted_updates"] = float(self._state["accepted"].sum())
        return metrics

    def save_if_due(self) -> None:
        """Start a background save of a changed state, one at a time and at most every `_SAVE_SECONDS`."""
        idle = self._saving is None or self._saving.done()
        if self._unsaved and idle and time.monotonic() - self._saved_at >= _SAVE_SECONDS:
            self._unsaved = False
            self._saved_at = time.monotonic()
            self._saving = self._executor.submit(
                self._try_to_save, self.get_agent_state(np.arange(len(self._team.agent_ids)))
            )

    def close(self) -> None:
        """Save any unsaved progress as a final checkpoint, and unlock the checkpoint folder.

        Raises:
            OutputError: the checkpoint cannot be written; the previous one is kept.
        """
        self._executor.shutdown()
        try:
            if self._unsaved:
                self._save(self._state)
        finally:
            self._unlock()

    def __enter__(self) -> LearningStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _unlock(self) -> None:
        if self._lock is not None:
            self._lock.close()

    def _try_to_save(self, state: LearnerState) -> None:
        try:
            self._save(state)
        except Exception as error:  # noqa: BLE001 - a full disk is no reason to abandon the plant
            self._unsaved = True
            self._record_problem(f"the online learning state could not be saved: {error}")

    def _save(self, state: LearnerState) -> None:
        if self._checkpoints is None:
            return
        acting = {
            name.removeprefix("acting."): rows for name, rows in state.items() if name.startswith("acting.")
        }
        weights = {
            agent: {
                f"torso.{name}": torch.from_numpy(rows[index : index + 1]) for name, rows in acting.items()
            }
            for index, agent in enumerate(self._team.agent_ids)
        }
        steps = state["steps"]
        checkpoint = Checkpoint(
            weights=weights,
            optimizers={},
            state={"online": state, _ABSENT_KEY: self._absent, "origin": self._origin},
            config=self._config,
            metrics={_DECISIONS_KEY: int(steps.max())},
            team=self._team,
            iteration=self._iteration_offset + int(steps.sum()),  # grows whenever any agent's state does
            env_steps=int(steps.max()),
        )
        self._checkpoints.save(checkpoint)

    def _record_problem(self, problem: str) -> None:
        if problem not in self.problems:
            _log.warning("%s", problem)
        self.problems[problem] += 1
