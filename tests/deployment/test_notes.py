"""Deployed shops: notes on the message bus, and the rule that stands in for missing bids."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.coordination.agreement import Channel, MessageFaults
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.broadcast_exchange import BROADCASTS, BroadcastExchange
from camac_dra.deployment.runtime.decision import AGENTS, BASELINE, DEAD, OUTDATED, Decision, DecisionInputs
from camac_dra.deployment.runtime.deployment import (
    Deployment,
    Options,
    decide_incomplete_auctions,
    fallback_rule,
)
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.without_messages import WithoutMessages
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders
from tests.talking import OPTIONS, random_agents, talking_config
from tests.test_readme import ROOT


def play_on_a_local_bus(config, agents, per_process, drop=0.0):
    """Return the schedule of hosts that run in threads, and each host's cost in each decision."""
    plant = SimulatedPlant(fit_to_data(config.environment), 0)
    names = plant.env.agent_ids
    groups = [
        np.arange(len(names))[first : first + per_process] for first in range(0, len(names), per_process)
    ]
    mailboxes = {names[agent]: names[group[0]] for group in groups for agent in group}
    settings = plant.env.config, config.coordination
    faults = MessageFaults(drop=drop)
    costs = []
    with MessageBus(backend="local") as bus, ThreadPoolExecutor(len(groups)) as pool:
        specs = [HostSpec(tuple(group), *settings, agents, mailboxes, faults) for group in groups]
        hosts = [AgentHost(spec, bus) for spec in specs]
        while not plant.env.schedules:
            state = plant.observe()
            inputs = [DecisionInputs(state.of(group), 600.0) for group in groups]
            answers = list(pool.map(AgentHost.decide, hosts, inputs))
            plant.apply(plant.allocate(np.concatenate([answer.requests for answer in answers])))
            costs += [answer.cost for answer in answers]
    return plant.env.schedules[0].spans, costs


def evaluated(policy, config):
    return evaluate(policy, config, 1, 0).schedules[0].spans


@pytest.mark.parametrize("per_process", [1, 3, 7])
@pytest.mark.parametrize("shop", ["random", "ragged", "twins"])
def test_any_division_into_processes_gives_the_schedule_of_evaluate(shop, per_process, tmp_path):
    twins = "".join(f"{order},{machine},3\n" for order in range(7) for machine in "abca")
    (tmp_path / "twins.csv").write_text("order,machine,time\n" + twins)
    awkward_orders(tmp_path / "ragged.csv", 1)
    options = {"shapes": [[7, 4]], "sigma": 0.3} if shop == "random" else {"orders": f"{tmp_path}/{shop}.csv"}
    config = talking_config(**options, **({"instances": ["s0"]} if shop == "ragged" else {}))
    agents = random_agents(config)
    spans, costs = play_on_a_local_bus(config, agents, per_process)
    np.testing.assert_array_equal(spans, evaluated(agents, config))
    num_peers = (7 - 1) // per_process
    size = fit_to_data(config.environment).num_resources * 85 * 8
    assert {(each.learned_messages, each.learned_bytes, each.missed_messages) for each in costs} == {
        (num_peers, num_peers * size, 0)
    }


def test_dropping_all_messages_gives_the_row_without_messages():
    config = talking_config(shapes=[[7, 4]])
    agents = random_agents(config)
    spans, costs = play_on_a_local_bus(config, agents, 1, drop=1.0)
    np.testing.assert_array_equal(spans, evaluated(WithoutMessages.of(agents), config))
    assert not np.array_equal(spans, evaluated(agents, config))
    assert {cost.missed_messages for cost in costs} == {6}


def test_a_dropped_note_is_not_sent_again():
    config = talking_config(shapes=[[7, 6]])
    _, costs = play_on_a_local_bus(config, random_agents(config), 1, drop=0.3)
    lost, sent = np.sum([(cost.missed_messages, cost.learned_messages) for cost in costs], axis=0)
    assert lost / sent == pytest.approx(0.3, abs=0.05)


@pytest.mark.parametrize(("sent", "episode_start", "is_heard"), [(4, 0, True), (3, 0, False), (4, 5, False)])
def test_a_slow_actors_notes_count_for_one_step_of_the_same_episode(sent, episode_start, is_heard):
    inputs = DecisionInputs(SimpleNamespace(step=5), 1.0, episode_start=episode_start)
    with MessageBus(backend="local") as bus:
        homes = {"a": "a", "b": "b"}
        ours, theirs = (Channel([agent], homes, BROADCASTS, bus, retries=False) for agent in (0, 1))
        theirs.tell(sent, {BROADCASTS: np.ones((1, 1, 3, 2))})
        heard, cost = BroadcastExchange(ours, 3).run(np.zeros((1, 1, 2, 2)), inputs, ours.clock())
    assert (heard.messages.any(), cost.missed_messages) == (is_heard, 1)
    assert heard.share == is_heard


def test_the_share_heard_counts_orders_including_those_of_the_own_actor():
    homes = {"a": "a", "b": "a", "c": "c", "d": "d", "e": "d"}
    with MessageBus(backend="local") as bus:
        ours, talker = (Channel(agents, homes, BROADCASTS, bus, retries=False) for agents in ([0, 1], [2]))
        talker.tell(5, {BROADCASTS: np.ones((1, 1, 3, 2))})
        inputs = DecisionInputs(SimpleNamespace(step=5), 1.0)
        heard, _ = BroadcastExchange(ours, 3).run(np.zeros((1, 1, 3, 2)), inputs, ours.clock())
    assert heard.share == 2 / 4


@pytest.mark.parametrize("source", [DEAD, OUTDATED])
def test_the_rule_decides_only_the_auctions_that_lack_a_bid(source, tmp_path):
    rows = "a,saw,9\nb,saw,1\nb,mill,5\nc,mill,9\nd,mill,1\nd,saw,5\n"
    (tmp_path / "shop.csv").write_text("order,machine,time\n" + rows)
    env = VectorEnvironment(talking_config(orders=str(tmp_path / "shop.csv")).environment)
    env.reset(0)
    bids = env.state.offer.most[0] * np.array([[0.9], [0.6], [0.9], [0.6]])
    decision = Decision(bids, sources=np.array([AGENTS, source, AGENTS, AGENTS], object))
    decide_incomplete_auctions(decision, fallback_rule(env), env)
    assert env.grants_of(decision.requests[None])[0].any(axis=1).tolist() == [False, True, True, False]
    assert decision.sources.tolist() == [BASELINE, source, AGENTS, AGENTS]


class Constant:
    def actions(self, observations, agents=None):
        return np.full((*observations.shape[:2], 1), 0.75)


@pytest.mark.parametrize(
    ("name", "options", "rule"),
    [
        ("job_shop", {"shapes": [[6, 4]]}, "fdd_mwkr"),
        ("order_book", {"orders": str(ROOT / "examples/orders.csv")}, "expert"),
        ("order_book", {"orders": str(ROOT / "examples/routes.csv")}, "mwkr"),
        ("manufacturing", {}, "mwkr"),
    ],
)
def test_a_shop_without_any_agent_gets_its_rules_schedule(name, options, rule, ray_cluster, caplog):
    config = build_config(name, {f"{OPTIONS}.{key}": value for key, value in options.items()})
    plant = SimulatedPlant(fit_to_data(config.environment), 0)
    with Deployment(plant, Constant(), config.coordination, Options(100, quorum=0.9)) as deployment:
        deployment._ask_agents = lambda state: {}
        summary = deployment.run(10_000, lambda: bool(deployment.summary().episodes))
    assert set(summary.fallbacks) == {"late"}
    assert list(deployment.problems) == [f"A bid was missing, so the rule {rule} decided"]
    assert "--quorum: has no effect in a shop" in caplog.text
    (kind,) = (each for each in plant.env.dynamics.heuristics if each.name == rule)
    expected = evaluate(kind(), config, 1, 0).means()
    for metric in (*plant.env.dynamics.figures(plant.env.state.world), "efficiency"):
        assert summary.episodes[0][metric] == pytest.approx(expected[metric])


def test_the_living_agents_keep_their_auctions_below_the_usual_quorum(ray_cluster):
    config = talking_config(shapes=[[15, 10]])
    plant = SimulatedPlant(fit_to_data(config.environment), 0)
    winners = set()
    with Deployment(plant, random_agents(config), config.coordination, Options(8)) as deployment:
        deployment.step()
        deployment.fleet.kill(0)
        deployment.fleet.supervise = lambda: None  # no replacement
        while not plant.env.schedules:
            has_won = deployment.step().grants.any(axis=1)
            winners.update(deployment.last_decided.sources[has_won])
        assert "no_quorum" not in deployment.summary().fallbacks
    assert {AGENTS, BASELINE, DEAD} <= winners
