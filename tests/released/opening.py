"""What opening stored things gives, as plain values that tests compare with what it gave then.

``expected.json`` beside stored things was written by the code that stored them::

    python -m tests.released.opening tests/released/stored-74f5e3e

Everything is opened in a copy: nothing stored changes.
"""

import csv
import json
import pickle
import shutil
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import torch

from camac_dra import run
from camac_dra.coordination import MessageBus
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.environment import Environment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent, load_model, load_policy
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.training import Trainer
from camac_dra.training.online.slack import OnlineLearner
from camac_dra.training.online_learning import agent_networks, make_online_learner, make_online_settings
from camac_dra.utils import FileHandler
from tests.released.holding import deploy_for_a_day

DIGITS = 4


@contextmanager
def copied(path: Path) -> Iterator[Path]:
    """Give a copy of a file or folder."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / path.name
        shutil.copytree(path, copy) if path.is_dir() else shutil.copy(path, copy)
        yield copy


def plain(values: Any) -> Any:
    """Return numbers as lists of rounded ones."""
    return np.round(np.asarray(values, float), DIGITS).tolist()


def observations(shape: tuple[int, ...], number: int) -> np.ndarray:
    """Return observations (number, *shape) that are always the same; in rows, the last column is 1."""
    seen = np.sin(np.arange(number * np.prod(shape), dtype=np.float32)).reshape(number, *shape) + 0.5
    if len(shape) == 2:
        seen[..., -1] = 1.0
    return seen


def acted(path: Path) -> Any:
    """Return what each policy of a run, or of a checkpoint, does upon some observations."""
    policy = load_policy(path)
    assert policy.team is not None
    deciding = dict(zip(policy.team.assignment, policy.team.agent_ids, strict=True))
    seen = observations(policy.team.observation_shape, 4)
    return [plain([policy.act(one, agent) for one in seen]) for agent in deciding.values()]


def contents(path: Path) -> Any:
    """Read every file of the latest checkpoint, and return its counters and a summary of its weights."""
    checkpoint = read_checkpoint(find_checkpoint(path, prefer_best=False))
    return {
        "iteration": checkpoint.iteration,
        "env_steps": checkpoint.env_steps,
        "lost": checkpoint.lost,
        "optimizers": sorted(checkpoint.optimizers),
        "weights": {
            policy: plain(sum(tensor.double().abs().log1p().sum().item() for tensor in weights.values()))
            for policy, weights in checkpoint.weights.items()
        },
    }


def measures(path: Path) -> dict[str, dict[str, float]]:
    """Return the measures of each row that ``evaluate`` reports for two held-out episodes."""
    with copied(path) as copy:
        given = ["evaluate", "--checkpoint", str(copy), "--episodes", "2", "--heuristics", "none"]
        assert run.main([*given, "--json", str(copy / "it.json")]) == 0
        rows = json.loads((copy / "it.json").read_text())["rows"]
    return {row["name"]: row["measures"] for row in rows}


def evaluated(path: Path) -> Any:
    """Return the results of ``evaluate`` for a run's policy on two held-out episodes."""
    return {name: round(row["efficiency"], 2) for name, row in measures(path).items()}


def scheduled(path: Path) -> Any:
    """Return the figures of a job shop's policy on two held-out instances."""
    trained = measures(path)["trained"]
    return {name: plain(trained[name]) for name in ("efficiency", "granted", "makespan", "gap", "tardiness")}


def talked(path: Path) -> Any:
    """Return the makespans of a talking shop's agents: trained, untrained and without messages."""
    return {policy: plain(row["makespan"]) for policy, row in measures(path).items()}


def dispatched(path: Path) -> Any:
    """Return the metrics of an order book's trained and untrained agents on two held-out shops."""
    names = ("tardiness", "on_time", "makespan")
    return {policy: {name: plain(row[name]) for name in names} for policy, row in measures(path).items()}


def planned(path: Path) -> Any:
    """Return the lines that ``schedule`` writes for a table, with the shipped and with the stored agents."""
    options = {"shipped": [], "stored": ["--checkpoint", str(path.parents[1] / "runs" / "order_book")]}
    plans = {}
    with tempfile.TemporaryDirectory() as folder:
        for agents, checkpoint in options.items():
            output = Path(folder, f"{agents}.csv")
            given = ["schedule", str(path), "--effort", "0.1", "--output", str(output), *checkpoint]
            assert run.main(given) == 0
            plans[agents] = output.read_text(encoding="utf-8-sig").splitlines()
    return plans


def unpickled_plan(path: Path) -> Any:
    """Return the sentences about a pickled `Plan`."""
    plan = pickle.loads(path.read_bytes())
    return [plan.lateness(), *plan.summary()]


def played(path: Path) -> Any:
    """Return each agent's mean return in ``evaluate``, for a run on a PettingZoo environment."""
    with copied(path) as copy:
        given = ["evaluate", "--checkpoint", str(copy), "--episodes", "8", "--trust"]
        assert run.main([*given, "--json", str(copy / "it.json")]) == 0
        rows = json.loads((copy / "it.json").read_text())["rows"]
    return {row["name"]: row["by_agent"] for row in rows}


def resumed_metrics(path: Path) -> Any:
    """Return the ``metrics.json`` of a run that is resumed up to 16 episodes."""
    with copied(path) as copy:
        assert run.main(["resume", str(copy), "--training.num_episodes", "16", "--quiet", "--trust"]) == 0
        return json.loads((copy / "metrics.json").read_text())


def resumed(path: Path) -> Any:
    """Return the numbers of iterations and episode rewards of a resumed run."""
    metrics = resumed_metrics(path)
    return {"iterations": metrics["iterations"], "episodes": len(metrics["training"]["episode_rewards"])}


def rewarded_on(path: Path) -> Any:
    """Return the episode rewards of a resumed run."""
    return plain(resumed_metrics(path)["training"]["episode_rewards"])


def evolved_on(path: Path) -> Any:
    """Return the rewards and the checkpoint of an evolution run that is resumed up to 64 episodes."""
    with copied(path) as copy:
        assert run.main(["resume", str(copy), "--training.num_episodes", "64", "--quiet"]) == 0
        metrics = json.loads((copy / "metrics.json").read_text())
        return {"rewards": plain(metrics["training"]["episode_rewards"]), **contents(copy)}


def learned_on(path: Path) -> Any:
    """Return what a run's agents are granted and learn in two more days, starting from ``learned``."""
    policy = load_policy(path)
    assert policy.config is not None
    env = VectorEnvironment(policy.config.environment.held_out())
    env.reset(0)
    settings = make_online_settings(policy, env)
    agents = list(range(env.num_agents))
    if policy.forecasts:
        learner = make_online_learner(policy, agents, settings)
    else:
        learner = OnlineLearner(agent_networks(policy, agents), agents, settings)
    checkpoint = find_checkpoint(path, prefer_best=True)
    with (
        copied(path / "deployed" / "learned") as folder,
        LearningStore(policy, policy.config, settings, checkpoint, folder) as store,
    ):
        learner.set_state(store.get_agent_state(np.array(agents)))
    grants = []
    updates = []
    for _ in range(2 * settings.day):
        observations = env.observations[0]
        bids = learner.act(observations)
        learner.observe(observations)
        if learner.update_is_due:
            updates.append(learner.update())
        grants.append(env.step(bids[None]).info["grants"].sum())
    return {
        "steps": learner.steps,
        "grants": plain(grants),
        "log_losses": plain([np.log(update.loss[~np.isnan(update.loss)]) for update in updates]),
        "accepted": [update.accepted.tolist() for update in updates],
    }


def held_on(path: Path) -> Any:
    """Return the releases and the saving after a second day of holding jobs in a log folder."""
    with copied(path) as copy:
        report = deploy_for_a_day(copy, day=1)
        rows = csv.DictReader((copy / "releases.csv").read_text().splitlines())
    figures = ("finished_jobs", "since", "saving", "saved", "added_wait_seconds", "on_time_after")
    return {"releases": {row["job"]: row["time"] for row in rows}, **{name: report[name] for name in figures}}


def trained_on(path: Path) -> Any:
    """Return the outputs of the model into which a `Trainer` loads its checkpoint, and train it on."""
    limits = {"cpu": 100.0, "memory": 50.0}
    env = Environment(
        {"num_agents": 3, "num_resources": 2, "resource_limits": limits, "max_episode_length": 20}
    )
    model = DQNAgent(64, 10, hidden_sizes=(16,), seed=1)
    trainer = Trainer(env, model, {"model": {"type": "dqn"}, "training": {"num_episodes": 8}})
    trainer.load_checkpoint(path)
    outputs = model(torch.from_numpy(observations((64,), 2))).detach()
    trainer.train(2, 20)
    return plain(outputs)


def restored(path: Path) -> Any:
    """Return the weights of RLlib's own checkpoint, and its count of steps after one more iteration."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # RLlib's own
        from ray.rllib.algorithms import Algorithm

        from camac_dra.rllib import start_ray

        start_ray()
        algorithm = Algorithm.from_checkpoint(str(path.resolve()))
        try:
            weights = algorithm.learner_group.get_weights()["shared"]
            steps = algorithm.train()["env_runners"]["num_env_steps_sampled_lifetime"]
        finally:
            algorithm.stop()
    return {"weights": {name: plain(np.abs(value).sum()) for name, value in weights.items()}, "steps": steps}


def computed(path: Path) -> Any:
    """Return the outputs of a stored model of eight inputs."""
    return plain(load_model(path)(torch.from_numpy(observations((8,), 2))).detach())


def unpickled(path: Path) -> Any:
    """Return the outputs of models, and the actions of policies, that ``torch.save`` pickled whole."""
    seen = observations((64,), 2)
    return {
        name: plain(
            stored(torch.from_numpy(seen)).detach()
            if isinstance(stored, torch.nn.Module)
            else [stored.act(one, "agent_0") for one in seen]
        )
        for name, stored in torch.load(path, weights_only=False).items()
    }


def delivered(path: Path) -> Any:
    """Return the messages for ``b`` that a journal kept."""
    with copied(path) as copy, MessageBus(backend="local", journal=copy) as bus:
        return [bus.receive("b", timeout=5.0) for _ in range(2)]


def recorded(path: Path) -> Any:
    """Return shapes and sums of recorded trajectories."""
    return {
        name: [list(data.shape), round(float(np.sum(data)), 1)]
        for name, data in FileHandler.load(path).items()
    }


WAYS: dict[str, Callable[[Path], Any]] = {
    function.__name__: function
    for function in (
        acted,
        contents,
        evaluated,
        scheduled,
        talked,
        dispatched,
        planned,
        unpickled_plan,
        played,
        resumed,
        rewarded_on,
        evolved_on,
        learned_on,
        held_on,
        trained_on,
        restored,
        computed,
        unpickled,
        delivered,
        recorded,
    )
}


if __name__ == "__main__":
    stored = Path(sys.argv[1])
    file = stored / "expected.json"
    cases = json.loads(file.read_text())
    found = {way: {name: WAYS[way](stored / name) for name in names} for way, names in cases.items()}
    file.write_text(json.dumps(found, indent=1) + "\n")
