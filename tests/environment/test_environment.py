import copy
from itertools import pairwise
from typing import Any

import numpy as np
import pytest

from camac_dra.environment import Environment, RLlibEnvironment, Topology, VectorEnvironment, parallel_env
from camac_dra.utils.errors import ActionError, ConfigurationError

SMALL = {
    "num_agents": 4,
    "num_resources": 2,
    "resource_limits": {"cpu": 8.0, "memory": 4.0},
    "max_episode_length": 6,
}
COMING_AND_GOING = {
    **SMALL,
    "num_agents": 6,
    "max_episode_length": 40,
    "dynamics": {"synthetic": {"leave_probability": 0.2, "join_probability": 0.3}},
}
KINDS: dict[str, Any] = {"discrete": 3, "multi_discrete": [2, 5], "continuous": [0.25, 0.75]}


def test_results_match_the_vector_environment() -> None:
    for config in ({**SMALL, "credit": "marginal"}, {**COMING_AND_GOING, "credit": "individual"}):
        env = Environment(config)
        core = VectorEnvironment(config, num_envs=1, autoreset=False)
        rng = np.random.default_rng(0)
        for episode in range(3):
            seed = 11 if episode == 0 else None
            obs = env.reset(seed)
            rows = core.reset(seed)[0]
            done = False
            while not done:
                here = core.present[0]
                assert list(obs) == [
                    agent for agent, present in zip(env.agent_ids, here, strict=True) if present
                ]
                assert np.array_equal(np.array(list(obs.values())), rows[here])
                actions = rng.integers(0, 10, env.core.num_agents)
                result = core.step(actions[None])
                given = {agent: actions[i] for i, agent in enumerate(env.agent_ids) if here[i]}
                obs, rewards, dones, info = env.step(given)
                rows = result.observations[0]
                done = dones["__all__"]
                assert list(rewards) == env.agent_ids
                assert list(rewards.values()) == result.rewards[0].tolist()
                left = result.terminated[0].tolist()
                ended = [gone or done for gone in left]
                assert dones == {**dict(zip(env.agent_ids, ended, strict=True)), "__all__": done}
                for i, agent in enumerate(env.agent_ids):
                    entry = info[agent]
                    assert np.array_equal(entry["granted"], result.info["grants"][0, i])
                    assert np.array_equal(entry["lost"], result.info["lost"][0, i])
                    assert entry["active"] == here[i]
                    assert entry["present"] == result.present[0, i]
                    assert entry["truncated"] == (done and not left[i])
            assert env.episode_measures == result.episodes[0]


def test_demand_equals_served_plus_backlog_plus_lost() -> None:
    env = Environment(COMING_AND_GOING)
    obs = env.reset(seed=3)
    done = False
    while not done:
        obs, _, dones, info = env.step(dict.fromkeys(obs, 9))
        done = dones["__all__"]
        for entry in info.values():
            assert entry["demand"] == pytest.approx(entry["served"] + entry["backlog"] + entry["lost"])
            assert (entry["granted"] <= entry["requested"] * (1 + 1e-9)).all()


def test_resource_pool_tracks_the_grants() -> None:
    env = Environment({**SMALL, "contention": 0.0})
    env.reset(seed=0)
    assert env.resources.allocated == {"cpu": 0.0, "memory": 0.0}
    assert env.resources.capacities == {"cpu": 8.0, "memory": 4.0}
    for _ in range(3):
        _, _, _, info = env.step(dict.fromkeys(env.agent_ids, 9))
        granted = sum(entry["granted"] for entry in info.values())
        assert [*env.resources.allocated.values()] == pytest.approx(granted.tolist())
    env.reset()
    assert env.resources.allocated == {"cpu": 0.0, "memory": 0.0}


@pytest.mark.parametrize("action_type", list(KINDS))
def test_actions_may_be_numbers_lists_or_arrays(action_type: str) -> None:
    config = {**SMALL, "action_type": action_type}
    action = KINDS[action_type]
    forms = [action, np.asarray(action), np.asarray(action, np.float64), np.atleast_1d(np.asarray(action))]
    rewards = []
    for form in forms:
        env = Environment(config)
        env.reset(seed=1)
        rewards.append(env.step(dict.fromkeys(env.agent_ids, form))[1])
        env.reset(seed=1)
        mixed = {agent: forms[i % len(forms)] for i, agent in enumerate(reversed(env.agent_ids))}
        rewards.append(env.step(mixed)[1])
    assert all(reward == rewards[0] for reward in rewards)


@pytest.mark.parametrize(("credit", "adds_up"), [(None, True), ("individual", True), ("marginal", False)])
def test_credit_setting_determines_whether_rewards_add_up_to_the_team_total(
    credit: str | None, adds_up: bool
) -> None:
    env = Environment({**SMALL, "credit": credit})
    env.reset(seed=0)
    rewards = env.step(dict.fromkeys(env.agent_ids, 9))[1]
    assert (sum(rewards.values()) == pytest.approx(env.core.measures()[0]["earned"])) is adds_up


def test_pettingzoo_and_rllib_adapters_default_to_marginal_credit() -> None:
    def rewards(env: Any) -> dict[str, float]:
        env.reset(seed=0)
        return env.step(dict.fromkeys(env.possible_agents, 9))[1]

    for face in (parallel_env, RLlibEnvironment):
        assert rewards(face(SMALL)) == rewards(face({**SMALL, "credit": "marginal"}))


@pytest.mark.parametrize(
    ("action_type", "wrong", "message"),
    [
        ("discrete", 10, "the action of 'agent_2' must be a level from 0 to 9, got 10"),
        ("discrete", -1, "got -1"),
        ("discrete", 2.5, "got 2.5"),
        ("discrete", float("nan"), "got nan"),
        ("discrete", "many", "got 'many'"),
        ("discrete", None, "got None"),
        ("discrete", [1, 2], r"got \[1, 2\]"),
        ("multi_discrete", [1, 10], r"'agent_2' must be 2 levels from 0 to 9, got \[1, 10\]"),
        ("multi_discrete", 3, "2 levels from 0 to 9, got 3"),
        ("continuous", [0.5, 1.1], r"'agent_2' must be 2 numbers from 0 to 1, got \[0.5, 1.1\]"),
        ("continuous", [0.5, -0.1], "2 numbers from 0 to 1"),
        ("continuous", [0.5, float("nan")], "2 numbers from 0 to 1"),
        ("continuous", [0.5], "2 numbers from 0 to 1"),
    ],
)
def test_invalid_action_is_rejected_without_changing_the_state(
    action_type: str, wrong: Any, message: str
) -> None:
    env = Environment({**SMALL, "action_type": action_type})
    before = env.reset(seed=0)
    good = dict.fromkeys(env.agent_ids, KINDS[action_type])
    with pytest.raises(ActionError, match=message):
        env.step({**good, "agent_2": wrong})
    for agent, row in env.step(None).items():
        assert np.array_equal(row, before[agent])
    assert env.core.state.time == 0
    env.step(good)


def test_missing_actions_and_unknown_agents_are_rejected() -> None:
    env = Environment(SMALL)
    env.reset(seed=0)
    good = dict.fromkeys(env.agent_ids, 0)
    with pytest.raises(ActionError, match=r"\(4 present\), but there is no action for 'agent_1', 'agent_3'"):
        env.step({"agent_0": 0, "agent_2": 0})
    with pytest.raises(ActionError, match=r"got 'agnet_1'\. Did you mean 'agent_1'"):
        env.step({**good, "agnet_1": 0})
    with pytest.raises(ActionError, match="got 7"):
        env.step({**good, 7: 0})
    with pytest.raises(ActionError, match="actions must be a dict keyed by agent, got list"):
        env.step([0, 0, 0, 0])  # type: ignore[arg-type]


def test_actions_of_absent_agents_are_optional_and_ignored() -> None:
    env = Environment(COMING_AND_GOING)
    obs = env.reset(seed=0)
    while len(obs) == 6:
        obs, *_ = env.step(dict.fromkeys(obs, 1))
    absent = sorted(set(env.agent_ids) - set(obs))
    with pytest.raises(ActionError, match="there is no action for"):
        env.step({})
    _, rewards, _, info = env.step({**dict.fromkeys(obs, 1), absent[0]: float("nan")})
    for agent in absent:
        assert rewards[agent] == 0.0
        assert not info[agent]["active"]
        assert not info[agent]["granted"].any()


def test_step_requires_a_running_episode() -> None:
    env = Environment(SMALL)
    actions = dict.fromkeys(env.agent_ids, 1)
    with pytest.raises(ActionError, match="no episode is running"):
        env.step(actions)
    env.reset(seed=0)
    for _ in range(6):
        _, _, dones, _ = env.step(actions)
    assert all(dones.values())
    with pytest.raises(ActionError, match=r"Call reset\(\) .* after each episode"):
        env.step(actions)
    env.reset()
    env.step(actions)
    for _ in range(12):  # step(None) starts the next episode without an explicit reset
        actions = dict.fromkeys(env.step(None), 1)
        _, _, dones, _ = env.step(actions)
    assert not all(dones.values())
    env.close()
    with pytest.raises(ActionError, match="no episode is running"):
        env.step(actions)


def test_seed_determines_the_current_and_later_episodes() -> None:
    def play(env: Environment, seed: int | None) -> list:
        seen = []
        for given in (seed, None):
            obs = env.reset(given)
            for _ in range(6):
                obs, rewards, _, _ = env.step(dict.fromkeys(obs, 5))
                seen.append((obs["agent_1"].tolist(), rewards))
        return seen

    env = Environment({**SMALL, "seed": 5})
    first = play(env, 5)
    assert play(env, 5) == first
    assert play(Environment({**SMALL, "seed": 5}), None) == first
    assert play(env, 6) != first
    assert first[:6] != first[6:]


def test_returned_observations_are_copies() -> None:
    env = Environment(SMALL)
    obs = env.reset(seed=0)
    expected = obs["agent_0"].copy()
    obs["agent_0"][:] = 7.0
    assert np.array_equal(env.step(None)["agent_0"], expected)


def test_registered_agents_are_kept_across_resets_and_removed_on_close() -> None:
    with Environment(SMALL) as env:
        env.agents["agent_0"] = object()
        env.reset()
        assert list(env.agents) == ["agent_0"]
    assert env.agents == {}


def test_config_includes_defaults_and_is_validated() -> None:
    env = Environment({"environment": SMALL})
    assert env.config["num_agents"] == 4
    assert env.config["max_multiple"] == 3.0
    assert env.topology.agents == env.agent_ids
    with pytest.raises(ConfigurationError, match="num_agnets"):
        Environment({"num_agnets": 3})


def test_render_shows_the_last_step(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "100")
    env = Environment(SMALL)
    env.reset(seed=0)
    env.render()
    assert capsys.readouterr().out == "no step has been taken yet\n"
    _, _, _, info = env.step({"agent_0": 9, "agent_1": 0, "agent_2": 9, "agent_3": 2})
    env.render("human")
    out = capsys.readouterr().out
    assert "step 1 of 6" in out
    rows = {line[:12].strip(): line[12:].split() for line in out.splitlines()}
    names = ("demand", "requested", "granted", "backlog")
    shown = [float(cell) for cell in rows["agent_0"]]
    expected = [info["agent_0"][name][r] for r in range(2) for name in names]
    assert shown == pytest.approx(expected, rel=0.01, abs=0.001)
    granted = sum(entry["granted"][0] for entry in info.values())
    assert float(rows["all agents"][2]) == pytest.approx(granted, rel=0.01)
    assert float(rows["pool cpu"][2]) == pytest.approx(100.0 * granted / 8.0, rel=0.01)
    assert max(map(len, out.splitlines())) <= 100


def test_render_shortens_long_tables_and_marks_absent_agents(
    capsys: pytest.CaptureFixture[str],
) -> None:
    env = Environment({**COMING_AND_GOING, "num_agents": 500, "constraints": {"num_groups": 50}})
    obs = env.reset(seed=0)
    for _ in range(2):
        obs, *_ = env.step(dict.fromkeys(obs, 9))
    env.render()
    out = capsys.readouterr().out
    assert "(agent_" in out
    assert len(out.splitlines()) < 80


def test_unsupported_render_mode_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="must be 'human', got 'ansi'"):
        Environment(SMALL).render("ansi")


def test_step_requests_matches_the_vector_environment() -> None:
    env = Environment(SMALL)
    core = VectorEnvironment(SMALL, num_envs=1, autoreset=False)
    env.reset(5)
    core.reset(5)
    asked = np.zeros((1, 4, 2))
    asked[0, 1] = [0.5, 0.25]
    asked[0, 3] = [9.0, 0.0]
    observations, rewards, dones, info = env.step_requests({"agent_1": asked[0, 1], "agent_3": [9.0, 0.0]})
    expected = core.step_requests(asked)
    assert np.array_equal(np.array(list(observations.values())), expected.observations[0])
    assert list(rewards.values()) == expected.rewards[0].tolist()
    assert np.array_equal(info["agent_3"]["granted"], expected.info["grants"][0, 3])
    assert env.running
    assert not dones["__all__"]


@pytest.mark.parametrize(
    ("requests", "message"),
    [
        ({"agent_9": [0.0, 0.0]}, r"got 'agent_9'\. Did you mean"),
        ({"agent_1": [0.0]}, r"request of 'agent_1' must be 2 numbers of at least 0, got \[0.0\]"),
        ({"agent_1": [np.nan, 0.0]}, r"got \[nan, 0.0\]"),
    ],
)
def test_invalid_requests_leave_the_state_unchanged(requests: dict[str, Any], message: str) -> None:
    env = Environment(SMALL)
    env.reset(5)
    with pytest.raises(ActionError, match=message):
        env.step_requests(requests)
    assert env.core.state.time == 0


def observed_episode(env: Environment) -> np.ndarray:
    steps = [env.reset(seed=0), *(env.step(dict.fromkeys(env.agent_ids, 1))[0] for _ in range(8))]
    return np.array([list(observations.values()) for observations in steps])


@pytest.mark.parametrize("weight", [1.0, 3.0])
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"message_delay": 1.0, "message_loss": 0.3},
        {"observation_type": "graph", "max_neighbors": 3, "message_delay": 1.0},
    ],
)
def test_assigned_topology_gives_the_episodes_of_a_configured_one(settings: dict, weight: float) -> None:
    env = Environment({"num_agents": 5, **settings})
    original, before = env.topology, observed_episode(env)
    pairs = list(pairwise(env.agent_ids))
    own = env.topology = Topology(env.agent_ids, [(a, b, weight) for a, b in pairs[1:]])
    assert own.version > original.version
    own.add_edge(*pairs[0], weight)
    edges = {"edges": [{"agents": list(pair), "weight": weight} for pair in pairs]}
    line = Environment({"num_agents": 5, "topology": "edges", "topology_options": edges, **settings})
    expected = observed_episode(line)
    assert np.array_equal(observed_episode(env), expected)
    assert np.array_equal(observed_episode(copy.deepcopy(env)), expected)
    env.topology = original
    assert np.array_equal(observed_episode(env), before)


def test_partial_configuration_kept_by_a_subclass_causes_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    settings = {"num_agents": 4, "constraints": {"num_groups": 2}}
    env = Environment(settings)
    env.config = settings
    env.reset()
    assert not caplog.text
