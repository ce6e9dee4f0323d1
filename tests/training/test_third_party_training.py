"""Training, evaluation, resuming and validation in third-party environments."""

import json
import logging
import shlex
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.algorithms.ppo import compute_targets
from camac_dra.training.algorithms.transitions import n_step_transitions
from camac_dra.training.environments import check_training_setup, vector_factory
from camac_dra.training.evaluation.third_party.comparison import RandomActions, run_baseline, run_policy
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.training_loop import Status
from camac_dra.utils import FileHandler
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.training.foreign_environments import HERE, Signals, Treasure, tells_the_truth
from tests.training.small_runs import SignalAfter, assert_same_training, event_steps, resume, train

OWN = "tests.training.custom_model"
CONVOLUTIONAL = f"{OWN}.Convolutional"
SPREAD = "mpe2.simple_spread_v4.parallel_env"


def third_party(folder: Path, factory: str = f"{HERE}.Signals", length: int = 5, **settings: Any) -> Config:
    """Return a configuration with 4 environments and 4 iterations of 2 episodes each."""
    data = {
        "environment": {"factory": factory, "max_episode_length": length},
        "model": {"hidden_sizes": [16]},
        "training": {
            "num_episodes": 32,
            "num_envs": 4,
            "fragment_length": 2 * length,
            "batch_size": 32,
            "num_epochs": 2,
            "evaluation_interval": 2,
            "evaluation_episodes": 3,
            "checkpoint_interval": 2,
            "output_dir": str(folder),
        },
    }
    overrides = {name.replace("__", "."): value for name, value in settings.items()}
    return build_config(data, overrides, refuse_unused="none")  # the settings above serve all algorithms


# PettingZoo environments

PURSUIT = {"max_cycles": 20, "x_size": 6, "y_size": 6, "n_evaders": 4, "n_pursuers": 3}
KNIGHTS = "pettingzoo.butterfly.knights_archers_zombies.knights_archers_zombies.parallel_env"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factory", "length", "settings", "agents", "row", "actions"),
    [
        (SPREAD, 25, {}, 3, (18,), "Discrete(5)"),
        (SPREAD, 25, {"factory_options": {"continuous_actions": True}}, 3, (18,), "Box(0.0, 1.0, (5,)"),
        ("mpe2.simple_reference_v3.parallel_env", 25, {}, 2, (21,), "Discrete(50)"),
        ("mpe2.simple_speaker_listener_v4.parallel_env", 25, {}, 2, (11,), "Discrete(5)"),
        (
            "mpe2.simple_speaker_listener_v4.parallel_env",
            25,
            {"factory_options": {"continuous_actions": True}},
            2,
            (11,),
            "Box(-1.0, 1.0, (5,)",
        ),
        ("mpe2.simple_adversary_v3.parallel_env", 25, {"policies": "by_group"}, 3, (10,), "Discrete(5)"),
        ("pettingzoo.sisl.pursuit.pursuit.parallel_env", 20, {"factory_options": PURSUIT}, 3, (7, 7, 3), "("),
        (
            "pettingzoo.make",
            8,
            {
                "factory_options": {
                    "env_type": "parallel",
                    "id": "sisl/pursuit-v6",
                    **PURSUIT,
                    "n_pursuers": 2,
                }
            },
            2,
            (7, 7, 3),
            "Discrete(5)",
        ),
        (
            KNIGHTS,
            30,
            {"factory_options": {"max_zombies": 6, "spawn_delay": 2, "max_cycles": 40}},
            4,
            (23, 5),
            "Discrete(6)",
        ),
    ],
)
def test_pettingzoo_environments_can_be_trained(
    tmp_path: Path,
    factory: str,
    length: int,
    settings: dict[str, Any],
    agents: int,
    row: tuple[int, ...],
    actions: str,
) -> None:
    section = {"policies": "training"}
    given = {f"{section.get(name, 'environment')}__{name}": value for name, value in settings.items()}
    short = {"training__num_episodes": 4, "training__num_envs": 2, "training__fragment_length": length}
    config = third_party(tmp_path, factory, length, training__report=False, **short, **given)
    with Experiment.start(config) as experiment:
        assert experiment.train() is Status.COMPLETE
        result = experiment.evaluate_against_baselines([])
        run = experiment.run.path
        policy = load_policy(run)
    assert [entry.name for entry in result.rows] == ["trained", "random", "untrained"]
    assert all(np.isfinite(entry.returns).all() for entry in result.rows)
    assert result.rows[0].returns.shape == (3, agents)
    assert policy.team.environment_shape == row
    assert actions in str(policy.team.action_space)
    env = ThirdPartyFactory.of(config.environment).make()
    for agent, observation in env.reset(seed=0)[0].items():
        assert env.action_space(agent).contains(policy.act(observation, agent))
        assert env.action_space(agent).contains(policy.act(np.zeros(row, np.float32), agent))
    env.close()
    assert {"training/return_per_agent", "training/loss", "evaluation/score"} <= event_steps(run).keys()
    comparison = json.loads((run / "comparison.json").read_text())
    assert comparison["rows"][0]["name"] == "trained"
    heading = "opponent's" if "adversary" in factory else "return per agent"
    assert heading in (run / "comparison.txt").read_text()


@pytest.mark.slow
def test_terminated_agents_are_excluded_from_the_batch() -> None:
    config = third_party(
        Path("unused"),
        KNIGHTS,
        200,
        environment__factory_options={"max_zombies": 6, "spawn_delay": 2},
        training__fragment_length=200,
    )
    algorithm = build_algorithm(config, vector_factory(config))
    fragment = algorithm.env_runner.sample()
    algorithm.stop()
    died = fragment.terminated.sum(axis=(0, 1))  # (N,)
    assert died.any()
    assert not fragment.active.all()
    assert fragment.agent_steps == fragment.active.sum()
    columns = compute_targets(fragment, policy_with_constant_value(algorithm, 0.0), slice(None), 0.9, 0.9)
    assert len(columns["actions"]) == fragment.active.sum()


def policy_with_constant_value(algorithm: ArrayAlgorithm, value: float) -> Any:
    """Return the algorithm's policy, with its critic set to always predict ``value``."""
    module = algorithm.learner.policies["shared"]
    torch.nn.init.zeros_(module.value.output.weight)
    torch.nn.init.constant_(module.value.output.bias, value)
    return module


# Heterogeneous and departing agents


@pytest.mark.slow
def test_agents_with_different_spaces_and_lifetimes_learn_a_near_optimal_policy(tmp_path: Path) -> None:
    config = third_party(
        tmp_path,
        training__num_episodes=256,
        training__num_envs=16,
        training__fragment_length=10,
        training__num_epochs=4,
        training__batch_size=128,
        training__evaluation_interval=None,
        training__evaluation_episodes=50,
        training__checkpoint_interval=100,
        training__report=False,
        model__learning_rate=2e-2,
        model__gamma=0.5,
        environment__baselines=[f"{HERE}.tells_the_truth"],
    )
    with Experiment.start(config) as experiment:
        experiment.train()
        trained, drawn, truth, _ = experiment.evaluate_against_baselines([]).rows
    assert truth.returns.tolist() == [[5.0, 2.0]] * 50
    assert truth.steps.tolist() == [5] * 50
    assert trained.per_agent.mean() > 3.3  # of 3.5
    assert drawn.per_agent.mean() < 2.0


def test_targets_bootstrap_on_truncation_but_not_on_termination() -> None:
    """Values are 10 everywhere, and lambda is 0: each target is the reward plus the discounted next value."""
    config = third_party(
        Path("unused"),
        training__num_envs=1,
        training__fragment_length=5,
        training__normalize_returns=False,
    )
    algorithm = build_algorithm(config, vector_factory(config))
    fragment = algorithm.env_runner.sample()
    algorithm.stop()
    assert fragment.active[:, 0].tolist() == [[True, True]] * 2 + [[True, False]] * 3
    for agent, after in ((0, [9.0] * 5), (1, [9.0, 0.0])):  # stayer is cut off at the end, leaver ends
        columns = compute_targets(
            fragment, policy_with_constant_value(algorithm, 10.0), np.array([agent]), 0.9, 0.0
        )
        earned = fragment.rewards[: len(after), 0, agent]
        assert columns["targets"].tolist() == pytest.approx([*(earned + after)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "options"),
    [
        ("actor_critic", {}),
        ("actor_critic", {"in_infos": True}),
        ("actor_critic", {"in_infos": True, "several": True}),
        ("dqn", {"in_infos": True, "several": True}),
    ],
)
def test_action_masks_are_respected_in_training_and_inference(
    algorithm: str, options: dict[str, bool], tmp_path: Path
) -> None:
    config = third_party(
        tmp_path,
        f"{HERE}.Forbidding",
        model__type=algorithm,
        environment__factory_options=options,
        training__num_episodes=160,
        training__num_envs=16,
        training__batch_size=32 if algorithm == "dqn" else 160,
        training__evaluation_episodes=20,
        training__evaluation_interval=None,
        training__checkpoint_interval=4,
        training__checkpoint_replay=True,
        training__name="whole",
        model__learning_rate=1e-2,
    )
    _, run = train(config)  # the environment raises on a masked action
    policy = load_policy(run)
    factory = ThirdPartyFactory.of(config.environment)
    trained = run_policy(policy, factory, 20, 0)
    drawn = run_baseline("random", RandomActions(0), factory, 20, 0)
    assert trained.per_agent.mean() > drawn.per_agent.mean() + 1.0
    for mask in np.eye(3, dtype=np.int8):
        given = (mask, np.array([0, 1])) if "several" in options else mask
        action = np.ravel(policy.act(np.zeros(3, np.float32), "stayer", action_mask=given))
        assert action.tolist() == [np.argmax(mask), 1][: len(action)]
    halfway = shutil.copytree(run / "checkpoints" / "iteration_000004", tmp_path / "halfway")
    assert_same_training(run, resume(halfway, training__name="rest")[1])


def test_truncated_transitions_keep_the_next_action_mask() -> None:
    config = third_party(Path("unused"), f"{HERE}.Forbidding", model__type="dqn")
    algorithm = build_algorithm(config, vector_factory(config))
    fragment = algorithm.env_runner.sample()
    algorithm.stop()
    assert fragment.done.any()
    following = n_step_transitions(fragment, slice(None), 2, 0.9).next_masks
    assert following is not None
    assert (following.sum(1) == 2).all()


def test_baselines_with_an_infos_parameter_receive_infos() -> None:
    def greatest(env: Any, seen: dict[str, Any], infos: dict[str, Any]) -> dict[str, int]:
        masks = {agent: infos[agent].get("action_mask", np.ones(3)) for agent in env.agents}
        return {agent: int(np.flatnonzero(mask)[-1]) for agent, mask in masks.items()}

    factory = ThirdPartyFactory(f"{HERE}.Forbidding", {"in_infos": True})
    assert run_baseline("greatest", greatest, factory, 20, 0).per_agent.mean() > 7.0


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["actor_critic", "sac"])
@pytest.mark.parametrize("alike", [True, False])
def test_continuous_actions_may_have_several_axes(algorithm: str, alike: bool, tmp_path: Path) -> None:
    config = third_party(
        tmp_path,
        f"{HERE}.Hands",
        environment__factory_options={"alike": alike},
        model__type=algorithm,
        model__learning_rate=2e-2,
        training__num_episodes=96,
        training__evaluation_interval=None,
        training__checkpoint_interval=100,
    )
    _, run = train(config)
    factory = ThirdPartyFactory.of(config.environment)
    assert run_policy(load_policy(run), factory, 2, 0).per_agent.min() > 7.0  # of 10


@pytest.mark.slow
def test_recurrent_state_is_reset_for_each_episode(tmp_path: Path) -> None:
    config = third_party(tmp_path, model__recurrent_size=8, training__num_episodes=8)
    _, run = train(config)
    policy = load_policy(run, trust=True)
    factory = ThirdPartyFactory.of(config.environment)
    first, again = (run_policy(policy, factory, 40, 0).returns for _ in range(2))
    assert np.array_equal(first, again)


def test_per_agent_policies_train_with_remote_runners(tmp_path: Path, ray_cluster: Any) -> None:
    config = third_party(tmp_path, training__policies="per_agent", training__num_workers=1)
    status, run = train(config)
    assert status is Status.COMPLETE
    assert load_policy(run).act(np.zeros(4, np.float32), "leaver") in (0, 1, 2)


# Images and grids


MAPS: dict[str, dict[str, Any]] = {
    "grid": {},
    "image": {"environment__factory_options": {"shape": [5, 5, 3], "highest": 255}},
    "by_agent": {"environment__factory_options": {"agents": 2}, "training__policies": "per_agent"},
    "central": {"environment__factory_options": {"agents": 2}, "training__critic": "centralized"},
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", MAPS)
def test_custom_network_learns_from_images_and_grids(kind: str, tmp_path: Path) -> None:
    config = third_party(
        tmp_path,
        f"{HERE}.Treasure",
        20,
        model__type=CONVOLUTIONAL,
        model__learning_rate=2e-2,
        model__gamma=0.0,
        training__num_episodes=96,
        training__num_envs=16,
        training__batch_size=160,
        training__fragment_length=20,
        training__num_epochs=4,
        training__evaluation_interval=None,
        training__checkpoint_interval=4,
        training__name="whole",
        **MAPS[kind],
    )
    _, run = train(config)
    policy = load_policy(run)
    factory = ThirdPartyFactory.of(config.environment)
    assert run_policy(policy, factory, 8, 0).per_agent.min() == 20.0
    for agent, seen in factory.make().reset(0)[0].items():
        assert policy.act(seen, agent) == np.argwhere(seen)[0, 0]
    halfway = shutil.copytree(run / "checkpoints" / "iteration_000004", tmp_path / "halfway")
    assert_same_training(run, resume(halfway, training__name="rest")[1])


@pytest.mark.slow
def test_checkpoint_with_an_older_manifest_format_gives_the_same_actions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Checkpoints of commit 74f5e3e have no ``rows`` in their manifests."""
    settings = {"training__num_episodes": 16, "training__fragment_length": 20, "training__name": "whole"}
    config = third_party(tmp_path, f"{HERE}.Treasure", 20, model__type=f"{OWN}.ByRow", **settings)
    with monkeypatch.context() as then:
        then.setattr(Treasure, "shows_rows", True, raising=False)
        _, run = train(config)
        before = load_policy(run)
    for path in run.glob("checkpoints/*/manifest.json"):
        manifest = json.loads(path.read_text())
        assert manifest["team"].pop("rows")
        path.write_text(json.dumps(manifest))
    maps = np.random.default_rng(0).random((50, 5, 5)).astype(np.float32)
    now = load_policy(run)
    assert [now.act(map_) for map_ in maps] == [before.act(map_) for map_ in maps]
    halfway = shutil.copytree(run / "checkpoints" / "iteration_000002", tmp_path / "halfway")
    assert_same_training(run, resume(halfway, training__name="rest")[1])
    with pytest.raises(
        ModelError, match=r"observations of shape \(2, 5, 5\) or \(2, 25\) to outputs of shape \(2, 5\)"
    ):
        check_training_setup(config)


# Evaluation


class Constant:
    """A stand-in for a trained policy that always takes action 1."""

    name = "constant"

    def seed(self, seed: int) -> None:
        pass

    def begin(self, env: Any) -> None:
        pass

    def actions_in(self, env: Any) -> np.ndarray:
        return np.ones(env.observations.shape[:2], np.int64)


@pytest.mark.slow
@pytest.mark.parametrize("episodes", [1, 5, 33])
def test_policies_and_baselines_run_on_the_same_episodes(episodes: int) -> None:
    factory = ThirdPartyFactory(f"{HERE}.Signals", {"length": 9}, max_episode_length=7)
    by_policy = run_policy(Constant(), factory, episodes, 4)
    by_baseline = run_baseline("ones", lambda env, seen: dict.fromkeys(env.agents, 1), factory, episodes, 4)
    assert np.array_equal(by_policy.returns, by_baseline.returns)
    assert by_policy.steps.tolist() == by_baseline.steps.tolist() == [7] * episodes
    assert by_policy.agent_ids == by_baseline.agent_ids
    if episodes > 1:
        assert len(np.unique(by_policy.returns[:, 0])) > 1
    drawn = [run_baseline("r", RandomActions(s), factory, episodes, 4).returns for s in (0, 0, 1)]
    assert np.array_equal(drawn[0], drawn[1])
    assert not np.array_equal(drawn[0], drawn[2])
    with pytest.raises(ConfigurationError, match="num_episodes must be a whole number of at least 1, got 0"):
        run_policy(Constant(), factory, 0, 0)


def test_absent_agents_are_excluded_from_returns() -> None:
    class Lonely(Signals):
        def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
            super().reset(seed)
            self.agents = ["stayer"]
            return self._draw(), {}

    class Made(ThirdPartyFactory):
        def make(self) -> Any:
            return Lonely()

    factory = Made("unused")
    truth = run_baseline("truth", tells_the_truth, factory, 2, 0)
    assert truth.per_agent.tolist() == truth.reward.tolist() == [5.0, 5.0]
    by_policy = run_policy(Constant(), factory, 2, 0)
    assert np.isnan(by_policy.returns[:, 1]).all()
    assert np.isfinite(by_policy.per_agent).all()


@pytest.mark.slow
def test_cli_commands_handle_a_third_party_environment(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "signals.json"
    data = json.loads(json.dumps(third_party(tmp_path / "runs", training__name="run").model_dump()))
    config.write_text(json.dumps(data))
    assert main(["validate", str(config)]) == 0
    assert main(["--config", str(config), "--environment.factory_options.length", "4", "--quiet"]) == 0
    out = capsys.readouterr().out
    assert "stayer" in out
    assert "random" in out
    run = str(tmp_path / "runs" / "run")
    assert "The trained agents earn" in (tmp_path / "runs" / "run" / "report.html").read_text()
    record = tmp_path / "record.json"
    command = ["evaluate", "--checkpoint", run, "--episodes", "2", "--json", str(record), "--trust"]
    assert main(command) == 0
    assert json.loads(record.read_text())["num_episodes"] == 2
    assert json.loads(record.read_text())["rows"][0]["steps"] == 4.0
    steps = tmp_path / "steps.hdf5"
    assert main([*command, "--record", str(steps)]) == 0
    assert FileHandler.load(steps, "/episodes/stayer").tolist() == [0, 0, 0, 0, 1, 1, 1, 1]
    assert FileHandler.load(steps, "/episodes/leaver").tolist() == [0, 0, 1, 1]
    assert main([*command, "--heuristics", "greedy"]) == 2
    assert "use environment.baselines instead" in capsys.readouterr().err
    assert main(["deploy", "--checkpoint", run, "--trust", "--shadow"]) == 2
    assert "--shadow: cannot be used with environment.factory" in capsys.readouterr().err
    other = ["--environment.factory", SPREAD, "--environment.factory_options", "{}"]
    assert main(["evaluate", "--checkpoint", run, "--trust", *other]) == 2
    assert "belongs to another environment" in capsys.readouterr().err


# Resuming


@pytest.mark.slow
def test_resumed_run_matches_an_uninterrupted_run(tmp_path: Path) -> None:
    config = {"factory": SPREAD, "length": 25, "training__num_episodes": 8, "training__fragment_length": 20}
    config |= {"training__num_envs": 2, "training__evaluation_episodes": 1}  # 5 iterations
    _, whole = train(third_party(tmp_path, training__name="whole", **config))
    status, stopped = train(third_party(tmp_path, training__name="stopped", **config), SignalAfter(3))
    assert status is Status.INTERRUPTED
    status, resumed = resume(stopped)
    assert status is Status.COMPLETE
    assert_same_training(whole, resumed)
    problems = [yaml.safe_load((run / "config.yaml").read_text())["environment"] for run in (whole, resumed)]
    assert problems[0] == problems[1]


@pytest.mark.slow
def test_resuming_restarts_episodes_that_cannot_be_restored(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = third_party(
        tmp_path,
        environment__factory_options={"careless": True},
        training__fragment_length=3,
        training__num_episodes=20,
    )
    status, stopped = train(config, SignalAfter(2))
    assert status is Status.INTERRUPTED
    with caplog.at_level(logging.WARNING):
        status, _ = resume(stopped)
    assert status is Status.COMPLETE
    assert (
        "Restarting the running episodes: replaying the saved seeds and actions gave different" in caplog.text
    )


@pytest.mark.slow
def test_a_policy_is_loaded_without_importing_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, run = train(third_party(tmp_path, training__num_episodes=8))
    monkeypatch.setattr(ThirdPartyFactory, "__call__", lambda *args, **kwargs: pytest.fail("imported"))
    policy = load_policy(run)
    assert policy.team.agent_ids == ("stayer", "leaver")
    assert policy.act(np.zeros(4, np.float32), "stayer") in (0, 1, 2)


# Invalid configurations


@pytest.mark.parametrize(
    ("path", "options", "message"),
    [
        ("no_such_package.maker", {}, "cannot import .* dotted path of an importable function"),
        (f"{HERE}.nobody", {}, "has no attribute 'nobody'"),
        (f"{HERE}.NOT_CALLABLE", {}, "must be callable, got int"),
        ("mpe2.simple_spread_v4", {}, "got the module 'mpe2.simple_spread_v4'.* defines: .*parallel_env"),
        (f"{HERE}.no_environment", {}, r"int has no reset.* must be a ParallelEnv"),
        (
            f"{HERE}.no_environment",
            {"wrong": 1},
            r"no_environment\(wrong=1\) raised TypeError",
        ),
        ("gymnasium.spaces.Discrete", {"n": 2}, "must be a ParallelEnv"),
    ],
)
def test_environment_factory_must_return_a_parallel_environment(
    tmp_path: Path, path: str, options: dict[str, Any], message: str
) -> None:
    config = third_party(tmp_path, path, environment__factory_options=options)
    with pytest.raises(ConfigurationError, match=message) as raised:
        Experiment.start(config, SessionOptions())
    assert str(raised.value).startswith("environment.factory: ")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("text", ["def make(:", "raise RuntimeError('no key')"])
def test_factory_import_error_names_the_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    (tmp_path / "broken_factories.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    message = (
        r"^environment\.factory: cannot import 'broken_factories\.make' \((SyntaxError|RuntimeError: no)"
    )
    with pytest.raises(ConfigurationError, match=message):
        check_training_setup(third_party(tmp_path, "broken_factories.make"))


def test_config_for_the_wrong_kind_of_environment_is_rejected(tmp_path: Path) -> None:
    config = third_party(tmp_path)
    with pytest.raises(ConfigurationError, match=r"must be null, got .* only the built-in resource"):
        VectorEnvironment(config.environment)
    with pytest.raises(ConfigurationError, match="must be a dotted path, got null"):
        ThirdPartyFactory.of(Config().environment)
    from camac_dra.deployment.runtime.deploy import Request, deploy

    with pytest.raises(ConfigurationError, match=r"--policy: .*greedy"):
        deploy(config, Request(None, "greedy"))
    with pytest.raises(ConfigurationError, match="nothing would decide"):
        deploy(config, Request(None))


def test_baseline_error_names_the_expected_signature():
    with pytest.raises(ConfigurationError, match=r"'rule' raised TypeError.*must take \(env, observations\)"):
        run_baseline("rule", lambda observations: {}, ThirdPartyFactory(f"{HERE}.Signals"), 1, 0)


@pytest.mark.slow
def test_command_in_the_message_of_a_failed_run_resumes_it(tmp_path: Path, monkeypatch: Any) -> None:
    with (
        Experiment.start(third_party(tmp_path / "my runs", training__report=False)) as experiment,
        monkeypatch.context() as patch,
    ):
        patch.setattr(Signals, "step", lambda self, actions: 1 / 0)
        with pytest.raises(ConfigurationError, match="then resume: ") as failure:
            experiment.train()
    _, arguments = str(failure.value).split(" -m camac_dra.run ")
    assert main(shlex.split(arguments)) == 0
    assert json.loads((experiment.run.path / "metrics.json").read_text())["status"] == "complete"


@pytest.mark.slow
def test_evaluate_command_that_resume_suggests_works(tmp_path: Path, capsys: Any) -> None:
    _, run = train(third_party(tmp_path, training__num_episodes=8, training__report=False))
    assert main(["resume", str(run), "--trust", "--training.evaluation_episodes", "2"]) == 2
    _, arguments = capsys.readouterr().err.split(" -m camac_dra.run ")
    assert main(shlex.split(arguments)) == 0
