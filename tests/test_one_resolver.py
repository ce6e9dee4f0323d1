"""Every form of a conflict resolver works in every place that takes one, and is stored with a run."""

import itertools
import json
from copy import deepcopy
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from camac_dra.config.code_settings import stored_config
from camac_dra.config.config_loader import as_portable_dict, build_config
from camac_dra.coordination import Agent, ConflictResolver, MessageBus, Protocol
from camac_dra.environment import Environment, VectorEnvironment
from camac_dra.environment.allocation import allocate, get_mechanism
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.models import DQNAgent
from camac_dra.rllib import ConflictResolution
from camac_dra.run import main
from camac_dra.training import Trainer
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.deployment.small_deployments import ConstantPolicy, make_config
from tests.deployment.test_deployment import deploy

HERE = "tests.test_one_resolver"
PROBLEM = {"num_agents": 4, "weights": [1, 2, 5, 9], "contention": 0.0, "max_episode_length": 20, "seed": 0}
STEPS = 12


def by_weight(requests, capacity, groups, weights, **others):
    return get_mechanism("first_come")(requests, capacity, groups, order=-weights)


class ByWeight(ConflictResolver):
    calls = 0

    def resolve(self, conflicts):
        self.calls += 1
        left, granted = self.capacity_for(conflicts), {}
        for agent, _, requested, _ in sorted(conflicts, key=lambda claim: -claim[3]):
            granted[agent] = min(requested, left)
            left -= granted[agent]
        return granted


class Delegating(ConflictResolver):
    def __init__(self, strategy="priority"):
        super().__init__(strategy)

    def resolve(self, conflicts):
        return super().resolve(conflicts)


instance = ByWeight()
FORMS = {
    "name": "priority",
    "function": by_weight,
    "path of a function": f"{HERE}.by_weight",
    "resolver": ConflictResolver("priority"),
    "resolver of a function": ConflictResolver(by_weight),
    "subclass": ByWeight,
    "partial of a subclass": partial(Delegating, "priority"),
    "instance of a subclass": ByWeight(),
    "path of a subclass": f"{HERE}.ByWeight",
    "path of an instance": f"{HERE}.instance",
    "subclass that calls its base": Delegating(),
    "resolver of a resolver": ConflictResolver(ByWeight()),
}
each_form = pytest.mark.parametrize("resolver", FORMS, indirect=True)


@pytest.fixture
def resolver(request):
    """Return a new copy of a form, since an instance that has counted calls can no longer be stored."""
    return deepcopy(FORMS[request.param])


@pytest.fixture(autouse=True)
def fresh_warnings():
    warn_once.cache_clear()


def greedy_grants(env):
    env.reset(0)
    return np.array([env.step(np.full((env.num_envs, 4), 9)).info["grants"] for _ in range(STEPS)])


def as_setting(resolver, **settings):
    return greedy_grants(VectorEnvironment({**PROBLEM, "mechanism": resolver, **settings}))


def as_alias(resolver):
    config = {"environment": PROBLEM, "coordination": {"conflict_resolver": resolver}}
    return greedy_grants(VectorEnvironment(config))


def under_protocol(resolver):
    problem = {
        **PROBLEM,
        "contention": 1.0,
        "max_multiple": 3.0 + 1e-12,
    }  # a protocol lifts the default limit
    coordination = {"protocol": "gossip", "conflict_resolver": resolver}
    return greedy_grants(VectorEnvironment({"environment": problem, "coordination": coordination}))


def as_callback(resolver, **settings):
    env = VectorEnvironment({**PROBLEM, **settings})
    vector = SimpleNamespace(envs=[SimpleNamespace(unwrapped=env)])
    ConflictResolution(resolver).on_environment_created(env=vector)
    return greedy_grants(env)


def in_protocol(resolver, kind=Protocol, **settings):
    env = Environment({**PROBLEM, **settings})
    with MessageBus(backend="local") as bus:
        agents = [Agent(name, env, SimpleNamespace(act=lambda _: 9), bus=bus) for name in env.agent_ids]
        protocol = kind(resolver=resolver)
        steps = [protocol.coordinate(agents)["allocation"] for _ in range(STEPS)]
    return np.array([[[list(amounts.values()) for amounts in step.values()]] for step in steps])


class Passing(Protocol):
    def resolve_conflicts(self, conflicts):
        return super().resolve_conflicts(conflicts)


@each_form
@pytest.mark.parametrize(
    "place",
    [
        *(as_setting, as_alias, as_callback, in_protocol, partial(in_protocol, kind=Passing), under_protocol),
        partial(as_callback, agreement="weighted", contention=1.0),
        lambda resolver: in_protocol(None, mechanism=resolver, contention=1.0),
    ],
)
def test_every_form_gives_the_same_grants_in_every_place(place, resolver, caplog):
    expected = as_setting("priority")
    assert not np.allclose(expected, as_setting("proportional"))
    np.testing.assert_allclose(place(resolver), expected, atol=1e-6)
    assert not caplog.messages


@each_form
def test_every_form_divides_claims_and_arrays(resolver):
    claims = [("a", "cpu", 4.0, 1.0), ("b", "cpu", 5.0, 3.0), ("c", "cpu", 3.0, 2.0)]
    assert ConflictResolver(resolver, 6.0).resolve(claims) == pytest.approx({"a": 0.0, "b": 5.0, "c": 1.0})
    assert Protocol(resolver=resolver).resolve_conflicts(claims) == pytest.approx({"a": 0, "b": 5, "c": 0})
    assert allocate([[4], [5], [3]], [6], resolver, weights=[1, 3, 2]).ravel() == pytest.approx([0, 5, 1])


@each_form
def test_stored_configuration_resolves_alike(resolver):
    stored = as_portable_dict(build_config({"environment": {**PROBLEM, "mechanism": resolver}}))
    mechanism = stored["environment"]["mechanism"]
    assert isinstance(mechanism, str)
    np.testing.assert_allclose(as_setting(mechanism), as_setting("priority"), atol=1e-6)


def test_claims_name_the_agents_and_resources_of_each_capacity_group():
    seen = set()

    class Watching(ConflictResolver):
        def resolve(self, conflicts):
            seen.add((*(claim[0] for claim in conflicts), conflicts[0][1], self.capacity_for(conflicts)))
            return {claim[0]: claim[2] for claim in conflicts}  # too much

    groups = {"groups": [{"name": "rack", "agents": ["team_1", "team_2"], "limits": {"gpu": 3}}]}
    settings = {
        "agent_prefix": "team",
        "num_resources": 1,
        "resource_limits": {"gpu": 20},
        "constraints": groups,
    }
    grants = as_setting(Watching(), **settings)
    assert {("team_1", "team_2", "gpu", 3.0), ("team_0", "team_1", "team_2", "team_3", "gpu", 20.0)} <= seen
    assert grants[:, 0, 1:3].sum(axis=1).max() == pytest.approx(3.0)


def test_lottery_of_a_subclass_varies_by_step_but_repeats_for_a_seed_and_a_trial():
    winners = []

    class Drawing(ConflictResolver):
        def resolve(self, conflicts):
            if conflicts[0][1] == "cpu":
                equal = super().resolve([(name, "cpu", 1e6, 1.0) for name in "abcd"])
                winners.append(max(equal, key=equal.get))
            return super().resolve(conflicts)

    env = VectorEnvironment({**PROBLEM, "mechanism": Drawing()})
    np.testing.assert_array_equal(greedy_grants(env), greedy_grants(env))
    assert len(set(winners[-STEPS:])) > 2
    requests = env.state.offer.most
    np.testing.assert_array_equal(env.grants_of(requests), env.step_requests(requests).info["grants"])


class HighestBid(ConflictResolver):
    def resolve(self, conflicts):
        agent, _, bid, _ = max(conflicts, key=lambda claim: claim[2])
        return {agent: bid}


@pytest.mark.parametrize("resolver", [HighestBid, ConflictResolver("highest_bid")])
def test_resolver_decides_a_shops_auctions(resolver):
    def grants(mechanism):
        env = VectorEnvironment(
            fit_to_data(build_config("job_shop", {"environment.mechanism": mechanism}).environment)
        )
        env.reset(0)
        rng = np.random.default_rng(0)
        return [env.step(rng.uniform(0.1, 0.9, (1, env.num_agents, 1))).info["grants"] for _ in range(20)]

    np.testing.assert_allclose(grants(resolver), grants("highest_bid"))


@pytest.mark.parametrize(
    ("resolve", "message"),
    [
        (
            lambda self, claims: None,
            "the result must be a dict of amounts by the claims' agent IDs, got None",
        ),
        (lambda self, claims: {"nobody": 1.0}, "got {'nobody': 1.0}"),
        (lambda self, claims: {claims[0][0]: -1.0}, "Bad.resolve must return finite grants of 0 or more"),
        (
            lambda self, claims: 1 / 0,
            r"Bad.resolve\(conflicts\) raised ZeroDivisionError.*test_one_resolver.py, line",
        ),
    ],
)
def test_faulty_subclass_is_refused_before_the_first_step(resolve, message):
    with pytest.raises(ConfigurationError, match=message):
        VectorEnvironment({**PROBLEM, "mechanism": type("Bad", (ConflictResolver,), {"resolve": resolve})})


@pytest.mark.parametrize(
    ("methods", "warning"),
    [
        ({"resolve_conflicts": lambda self, claims: {}}, "so its resolve_conflicts will not be called"),
        (
            {"resolve": lambda self, claims: {claims[0][0]: next(self.amounts)}},
            "different grants for equal claims",
        ),
    ],
)
def test_misspelt_or_unrepeatable_subclass_gets_a_warning(methods, warning, caplog):
    kind = type("Mine", (ConflictResolver,), {**methods, "amounts": itertools.count()})
    VectorEnvironment({**PROBLEM, "mechanism": kind})
    assert warning in caplog.text


def trained(resolver, path):
    trainer = Trainer(
        Environment({**PROBLEM, "mechanism": resolver}), DQNAgent(64, 10, hidden_sizes=[8], seed=0), {}
    )
    expected = trainer.evaluate(1)["efficiency"]
    trainer.save_checkpoint(path)
    return expected


def test_evaluate_uses_the_resolver_of_the_training(tmp_path, caplog):
    expected = trained(ByWeight(), tmp_path / "checkpoint")
    assert caplog.messages == [
        f"environment.mechanism: only the class {HERE}.ByWeight is saved, without its changed calls"
    ]
    assert expected != pytest.approx(trained("proportional", tmp_path / "other"))
    options = ["--episodes", "1", "--trust", "--quiet", "--json", str(tmp_path / "result.json")]
    assert main(["evaluate", "--checkpoint", str(tmp_path / "checkpoint"), *options]) == 0
    rows = {row["name"]: row for row in json.loads((tmp_path / "result.json").read_text())["rows"]}
    assert rows["trained"]["measures"]["efficiency"] == pytest.approx(expected)


def test_resolver_with_arguments_is_named_when_saved_and_when_loaded(tmp_path, caplog, capsys):
    trained(Delegating("max_min"), tmp_path / "checkpoint")
    assert "pass environment.mechanism MODULE.FUNCTION" in caplog.text
    assert main(["deploy", "--checkpoint", str(tmp_path / "checkpoint"), "--trust"]) != 0
    assert f"was {HERE}.Delegating, which cannot be imported" in " ".join(capsys.readouterr().err.split())


def test_resolver_under_a_protocol_runs_once_and_wastes_no_capacity():
    def half(requests, capacity, groups, **others):
        return by_weight(requests, capacity, groups, **others) / 2

    for resolver in (half, "whole", "weighted_random"):
        agreed = as_setting(resolver, agreement="proportional", contention=1.0)
        np.testing.assert_allclose(agreed, as_setting(resolver))


def test_objective_beside_a_resolver_is_refused_unless_the_resolver_overrides_it():
    with pytest.raises(ConfigurationError, match=r"objective: 'weighted' has no effect with .* 'max_min'"):
        build_config(
            "specification", {"coordination.objective": "weighted", "environment.mechanism": "max_min"}
        )
    for resolver in ("max_min", "proportional"):
        assert (
            build_config("consensus", {"coordination.conflict_resolver": resolver}).agreement
            == "proportional"
        )


def test_stored_run_keeps_the_rule_that_decided_in_its_training():
    config = build_config({"coordination": {"protocol": "gossip", "conflict_resolver": "max_min"}})
    settings = as_portable_dict(config)
    assert stored_config(settings) == config
    settings["coordination"]["objective"] = "weighted"  # as in a run whose resolver was idle
    old = stored_config(settings)
    assert (old.agreement, old.environment.mechanism) == ("weighted", "proportional")
    assert stored_config(settings, {"environment.mechanism": "max_min"}).agrees_by_resolver


@pytest.mark.slow
@pytest.mark.ray
@pytest.mark.usefixtures("ray_cluster")
def test_deployed_agents_get_the_grants_of_the_resolver():
    config = make_config("distributed_consensus", conflict_resolver="weighted_random")
    env = VectorEnvironment(config.environment.with_value("contention", 0.0))
    env.reset(3)
    with deploy(config, ConstantPolicy(), agents_per_actor=2) as deployment:
        for _ in range(STEPS):
            expected = env.step(np.full((1, 4), 9)).info["grants"][0]
            np.testing.assert_allclose(deployment.step().grants, expected, rtol=1e-9)
