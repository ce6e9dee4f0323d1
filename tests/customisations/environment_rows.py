"""Customisations of the classes in `camac_dra.environment`."""

import dataclasses
import io
from contextlib import redirect_stdout
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
from gymnasium import spaces

from camac_dra import run
from camac_dra.cli.data import print_data_notes, with_data
from camac_dra.config.config_loader import as_dict, build_config
from camac_dra.config.schema.base import Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.topology import TopologyOptions
from camac_dra.coordination import Agent
from camac_dra.deployment.runtime.deployment import fallback_rule
from camac_dra.environment import Constraints, Dynamics, Environment, ResourcePool, Topology
from camac_dra.environment.dynamics_api import make_room_for_data
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.state import Offer, Outcome
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent, PolicyNetwork
from camac_dra.training import Trainer
from camac_dra.training.evaluation.held_out import _survey
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils import ConfigLoader, FileHandler
from camac_dra.utils.errors import ConfigurationError, OracleError
from tests.customisations.table import Subject

PROBLEM = {"num_agents": 3, "max_episode_length": 3, "action_size": 4}
AGENTS = ["agent_0", "agent_1", "agent_2"]
LINE = [("agent_0", "agent_1"), ("agent_1", "agent_2")]
GREEDY = dict.fromkeys(AGENTS, 3)
MODEST = dict.fromkeys(AGENTS, 1)


def played(env: Environment) -> Any:
    return env.reset(), [env.step(GREEDY) for _ in range(2)]


def started(env: Environment, call: Any) -> Any:
    env.reset()
    return call()


def trainer_of(env: Environment) -> Trainer:
    return Trainer(env, PolicyNetwork(64, 4, hidden_sizes=[4], seed=0), {})


def left(env: Environment) -> None:
    with env:
        pass


def with_an_absent_agent(env: Environment, call: Any) -> Any:
    env.reset()
    env.core._all_present[0, 0] = False
    return call()


def synchronised(env: Environment) -> int:
    """Return how often an agent shares its state in two steps."""
    agent = Agent("agent_0", env, DQNAgent(64, 4, hidden_sizes=[4]))
    with mock.patch.object(agent, "share_state") as share_state:
        for _ in range(2):
            agent.update_state(np.zeros(64))
    return share_state.call_count


class Grudging(ResourcePool):
    def allocate(self, resource_id: str, amount: float) -> bool:
        return False


class Lonely(Topology):
    def get_neighbors(self, agent_id: str) -> list[str]:
        return []


env = Subject(Environment, played, lambda: {"config": PROBLEM})
env.called_by_users("render")
env.results("agents episode_measures episodes_begun")
env.constructor(config={**PROBLEM, "seed": 7}, agreement=lambda requests, context: 0.1 * requests)
env.override("advance observations infos")
env.override("reset step", lambda one: trainer_of(one).evaluate(1))
env.override("step_requests", trainer_of, refused="step_requests is not called by a Trainer")
env.override("close", left)
env.call("reset", {}, seed=7)
for method in ("step", "advance"):
    env.call(method, {"actions": GREEDY}, started, actions=MODEST)
env.call("step_requests", {"requests": {}}, started, requests={"agent_0": np.ones(5)})
env.call("observations", {}, with_an_absent_agent, everybody=True)
env.row("render(mode)", lambda custom: env.build().render("rgb" if custom else "human"), refused="mode")
env.row(
    "infos(result)",
    lambda custom: started(one := env.build(), lambda: one.infos(one.advance(MODEST if custom else GREEDY))),
)
env.assign("core", lambda _: Environment({**PROBLEM, "seed": 7}).core)
env.assign("topology", lambda _: Topology(AGENTS, LINE))
env.assign("topology", lambda _: Topology(AGENTS, LINE), lambda one: trainer_of(one).train(1))
env.assign("topology", lambda _: Topology(AGENTS[::-1]), refused="the environment's agents, in their order")
env.assign("topology", "ring", refused="must be a Topology")
env.assign("topology", lambda _: Lonely(AGENTS), refused="get_neighbors is overridden")
env.assign("config", lambda one: {**one.config, "seed": 7}, refused=r"env.config\['seed'\] was changed to 7")
env.assign("resources", lambda one: Grudging(one.resources.capacities), refused="allocate is overridden")
env.assign(
    "resources",
    lambda one: ResourcePool({**one.resources.capacities, "cpu": 1.0}),
    refused=r"capacities\['cpu'\] was changed",
)
env.assign("agent_ids", AGENTS[::-1], refused="agent_ids cannot be changed")
env.assign("resource_ids", lambda one: one.resource_ids[::-1], refused="resource_ids cannot be changed")
env.assign("running", False, lambda one: one.step(None), after=played)
env.assign("action_space", spaces.Discrete(2), trainer_of, refused="do not match the action space")
env.assign("observation_space", spaces.Box(0.0, 1.0, (2,)), trainer_of, refused="64")
env.assign("coordination", lambda one: one.coordination.with_value("sync_interval", 1), synchronised)
env.assign(
    "coordination", lambda one: one.coordination.with_value("protocol", "gossip"), refused="does not run"
)
env.row(
    "resources", lambda custom: custom and env.build().resources.allocate("cpu", 1.0), warns="only records"
)


def half_allocated(pool: ResourcePool, call: Any) -> Any:
    pool.allocate("cpu", 5.0)
    return call(), pool.get_utilization()


pool = Subject(
    ResourcePool, lambda one: one.allocate("cpu", 8.0), lambda: {"resources": {"cpu": 10, "gpu": 2}}
)
pool.called_by_users("allocate deallocate get_utilization")
pool.constructor(resources={"cpu": 5})
pool.assign("capacities", {"cpu": 5.0})
pool.assign("allocated", {"cpu": 5.0})
pool.override("get_available", by=lambda self, resource_id: 1.0)
for method in ("allocate", "deallocate"):
    pool.call(method, {"resource_id": "cpu", "amount": 1.0}, half_allocated, resource_id="gpu", amount=2.0)
pool.call("get_available", {"resource_id": "cpu"}, resource_id="gpu")


def graph(topology: Topology) -> Any:
    return topology.agents, topology.edges, topology.weights


def observed(topology: Topology, **settings: Any) -> Any:
    env = Environment({**PROBLEM, **settings})
    env.topology = topology
    return played(env)


def generated(_: Any, call: Any) -> Any:
    return graph(call())


def with_edge(*agents: int) -> TopologyOptions:
    return TopologyOptions.model_validate({"edges": [{"agents": list(agents)}]})


topology = Subject(Topology, graph, lambda: {"agents": AGENTS, "connections": LINE})
topology.called_by_users("generate get_diameter")
topology.results("version")
topology.constructor(agents=AGENTS[::-1], connections=LINE[:1])
topology.assign("agents", AGENTS[::-1], refused="agents cannot be changed")
topology.assign("changes", np.array([[0.0, 2.0, 1.0]]), observed)
topology.override("add_edge", lambda one: graph(one.generate("edges", AGENTS, with_edge(0, 1))))
topology.override("add_edge", repr, warns="add_edge is not called for the constructor")
topology.override("is_connected", lambda one: one.get_diameter())
topology.override("neighbor_arrays", lambda one: observed(one, observation_type="graph"))
topology.override("get_neighbors", observed, refused="get_neighbors is overridden")
topology.call(
    "add_edge",
    {"agent1": "agent_0", "agent2": "agent_2"},
    lambda one, call: (call(), graph(one)),
    agent1="agent_1",
    agent2="agent_1",
    weight=2.0,
)
topology.call("get_neighbors", {"agent_id": "agent_0"}, agent_id="agent_1")
topology.call("neighbor_arrays", {}, max_neighbors=1)
topology.call(
    "generate",
    {"kind": "edges", "agents": ["2", "1", "0"], "options": with_edge(0, 1)},
    generated,
    kind="ring",
    agents=AGENTS,
    options=with_edge(0, 2),
    by_index=False,
)
topology.call("generate", {"kind": "fully_connected", "agents": AGENTS}, generated, sides="aab")
ONE_WAY = TopologyOptions(file=str(Path(__file__).with_name("one_way.graphml")))
topology.call(
    "generate",
    {"kind": "graphml", "agents": AGENTS, "options": ONE_WAY},
    lambda _, call: call().degrees.tolist(),
    one_way=True,
)

LIMITS = {"membership": np.ones((1, 2)), "capacity": np.ones((1, 1))}
constraints = Subject(Constraints, lambda one: one, lambda: dict(vars(Constraints.build(**LIMITS))))
constraints.called_by_users("build from_config")
constraints.passed_by_library("__init__")  # by `build`
for field in dataclasses.fields(Constraints):
    constraints.assign(field.name, None, refused=field.name, error=dataclasses.FrozenInstanceError)
constraints.call(
    "build",
    LIMITS,
    lambda _, call: {**vars(call()), "groups": None},
    membership=np.ones((1, 3)),
    capacity=np.full((1, 1), 2.0),
    agent_limit=np.ones((2, 1)),
    access=np.array([[1.0], [0.0]]),
    group_names=["rack"],
)
SETTINGS = EnvironmentConfig.model_validate(PROBLEM)
constraints.call(
    "from_config",
    {"config": SETTINGS},
    lambda _, call: call().fair_share,
    config=SETTINGS.with_value("num_agents", 2),
)


class Steady(Dynamics):
    """Every agent demands the same in each step, and is served its whole grant."""

    class Settings(Section):
        demand: float = 1.0

    def begin(self, rng: np.random.Generator, episode: int) -> Any:
        return {}

    def draw(self, rng: np.random.Generator, time: int) -> np.ndarray:
        return np.full(self.cells, self.settings.demand)

    def offer(self, world: Any, draw: np.ndarray) -> Offer:
        return Offer(draw, features=np.ones((*draw.shape[:2], self.num_features)))

    def settle(self, world: Any, draw: np.ndarray, grants: np.ndarray) -> Any:
        return world, Outcome(draw, grants, np.zeros_like(grants), draw - grants)


class Demanding(Section):
    demand: float = 2.0


_numbers = count()


def problem_of(scenario: Dynamics, **settings: Any) -> dict[str, Any]:
    """Return settings that name the scenario's class. Each name is new, since lookups are cached."""
    name = f"Scenario{next(_numbers)}"
    globals()[name] = type(scenario)
    return {**PROBLEM, "dynamics": {"kind": f"{__name__}.{name}"}, **settings}


def config_of(scenario: Dynamics) -> Any:
    return build_config({"environment": problem_of(scenario)})


def simulated(scenario: Dynamics, *, whole_episodes: bool = False, **settings: Any) -> Any:
    core = VectorEnvironment(problem_of(scenario, **settings))
    core.whole_episodes = whole_episodes
    return core.reset(), [core.step(np.full((1, 3), 3)) for _ in range(3)], core.schedules


def simulated_itself(scenario: Dynamics) -> Any:
    core = VectorEnvironment(problem_of(scenario), dynamics=lambda *_: scenario)
    return core.reset()


def with_attributes(scenario: Dynamics, **values: Any) -> Dynamics:
    """Return an instance of a subclass that has these class attributes."""
    return object.__new__(type("Custom", (type(scenario),), values))


def prints_advice(scenario: Dynamics) -> bool:
    settings = {"environment": problem_of(scenario), "training": {"num_episodes": 1, "report": False}}
    FileHandler.save(ConfigLoader.merge_configs(as_dict(build_config("test")), settings), "run.json")
    with redirect_stdout(io.StringIO()) as printed:
        assert run.main(["--config", "run.json", "--training.num_workers", "0"]) == 0
    return "--advised" in printed.getvalue()


def given_data(scenario: Dynamics) -> Any:
    """Apply ``--data`` and a setting of the scenario, and return whether that is accepted."""
    try:
        with_data(config_of(scenario), "data.csv", {"environment.dynamics.options.demand": 1.0}, trains=True)
    except ConfigurationError:
        return "refused"
    return "accepted"


def taking_data(scenario: Dynamics) -> Dynamics:
    return with_attributes(scenario, data_options=classmethod(lambda cls, path: ({}, None)))


class Rule(Heuristic):
    name = description = "rule"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        return env.state.offer.most


def fallback_of(scenario: Dynamics) -> type:
    """Return the kind of rule that a deployment with auctions falls back to."""
    env: Any = SimpleNamespace(dynamics=scenario, config=SimpleNamespace(has_auctions=True))
    return type(fallback_rule(env))


def declare(name: str, value: Any, use: Any, **expected: Any) -> None:
    """Add a row in which a subclass of `Dynamics` sets a class attribute."""
    dynamics.row(
        name,
        lambda custom: use(with_attributes(dynamics.build(), **({name: value} if custom else {}))),
        **expected,
    )


def accepts_patience(scenario: Dynamics) -> bool:
    try:
        type(scenario)(SETTINGS.with_value("patience", 2), Constraints.from_config(SETTINGS), 1)
    except ConfigurationError:
        return False
    return True


def optimum_of(scenario: Dynamics) -> Any:
    try:
        return solve_oracle(record_episodes(problem_of(scenario), 1, 0))
    except OracleError:
        return None


def instances(scenario: Dynamics) -> Any:
    return scenario.choose_instances(9, np.random.default_rng(0), 0)


STEADY = EnvironmentConfig.model_validate(problem_of(object.__new__(Steady)))
dynamics = Subject(
    Dynamics,
    simulated,
    lambda: {"problem": STEADY, "constraints": Constraints.from_config(SETTINGS), "num_envs": 1},
)
dynamics.concrete = Steady
dynamics.called_by_users("choose_instances")
dynamics.passed_by_library(
    "__init__ begin draw offer settle settle_in_place plan features figures redefined_metrics cut_off_share "
    "elapsed is_finished schedules useful clock options_of score_metric data_sizes room_for_data "
    "steps_needed evaluation_batches data_options select_data unused_options data_notes check_data"
)
dynamics.override(
    "begin draw offer settle features figures redefined_metrics cut_off_share elapsed clock data_sizes "
    "steps_needed"
)
dynamics.override(
    "settle_in_place is_finished", lambda one: simulated(one, whole_episodes=True, credit="individual")
)
dynamics.override("useful", lambda one: simulated(one, credit="marginal"))
dynamics.override("schedules", lambda one: simulated(with_attributes(one, makes_schedules=True)))
dynamics.override("options_of", by=classmethod(lambda cls, problem: Demanding()))
dynamics.override("room_for_data", lambda one: make_room_for_data(config_of(one), (), trains=True) and None)
dynamics.override("evaluation_batches data_records", lambda one: _survey(config_of(one).environment, 1, 0))
dynamics.override("plan", optimum_of)
dynamics.override("score_metric", lambda one: task_for(config_of(one)).curves())
dynamics.override("data_options select_data", given_data)
dynamics.override("unused_options", lambda one: given_data(taking_data(one)))
dynamics.override("data_notes", lambda one: print_data_notes(config_of(one), trains=True))
dynamics.override("check_data", lambda one: task_for(config_of(one)).check_new_run())
dynamics.needs_ray("has_uneven_returns")
declare("closing_advice", ("Next", "evaluate --advised"), prints_advice)
declare("has_patience", True, accepts_patience)
declare("heuristics", (Rule,), lambda one: fallback_of(with_attributes(one, fallback_rules=(Rule,))))
declare("fallback_rules", (Rule,), lambda one: fallback_of(with_attributes(one, heuristics=(Rule,))))
declare("length_option", "demand", lambda one: config_of(one).environment.dynamics.traits.length_option)
declare("num_choices", 4, simulated, refused="must be 'field'")
declare("shared_metrics", ("jain",), lambda one: task_for(config_of(one)).curves())
declare("Settings", Demanding, simulated)
declare("num_features", 1, simulated)
declare("makes_schedules", True, lambda one: type(task_for(config_of(one))))
declare("has_price_trace", True, simulated, refused="needs a subclass of Queues")
declare("shared_metrics", ("nonsense",), simulated, refused="must be a tuple of names")
dynamics.assign("settings", Demanding(), simulated_itself)
dynamics.assign("shuffles_instances", True, instances)
for name in ("problem", "constraints", "num_envs", "episode_length", "num_agents", "num_resources", "cells"):
    dynamics.assign(name, 9, refused=f"{name} cannot be changed")
dynamics.call("choose_instances", {"count": 9, "rng": None, "episode": 4}, count=3, episode=5)
dynamics.row(
    "choose_instances(rng)",
    lambda custom: dynamics.build(type("Custom", (Steady,), {"shuffles_instances": True})).choose_instances(
        9, np.random.default_rng(int(custom)), 0
    ),
)

SUBJECTS = [env, pool, topology, constraints, dynamics]
