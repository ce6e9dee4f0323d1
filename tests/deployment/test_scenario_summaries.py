"""A deployment's summary counts demand as its scenario does, and not by the agents' maximum requests."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.deployment.runtime.ledger import CAPACITY_EXHAUSTED, OWN_LIMIT_REACHED, REQUESTS_FELL_SHORT
from camac_dra.deployment.runtime.report import Deployed
from camac_dra.models.heuristics import make_heuristic


def deployed(scenario, baseline, **options):
    """Return the summary of one episode, and the state before each of its steps."""
    settings = {f"environment.dynamics.options.{name}": value for name, value in options.items()}
    config = build_config(scenario, settings)
    plant = SimulatedPlant(config.environment, 0)
    states = [plant.env.state]
    with Deployment(plant, make_heuristic(baseline, config), config.coordination) as deployment:
        while not deployment.step().episodes:
            states.append(plant.env.state)
        return deployment.summary(), states


@pytest.mark.slow
def test_servers_that_a_served_user_did_not_choose_are_no_unmet_demand():
    summary, _ = deployed("edge", "nearest", load=0.01)
    assert summary.got_least == []
    assert summary.jain == pytest.approx(1.0)
    assert max(max(users.values()) for users in summary.waiting.values()) == pytest.approx(0.0)


@pytest.mark.slow
def test_overloaded_servers_are_named_as_the_cause():
    summary, _ = deployed("edge", "nearest", load=3.0)
    assert [shortfall.why for shortfall in summary.got_least] == [CAPACITY_EXHAUSTED] * 3


@pytest.mark.slow
def test_a_car_that_charges_at_its_stations_limit_is_not_blamed():
    limits = {"environment.resource_limits.power": 1000, "environment.constraints.agent_limits.power": 0.5}
    config = build_config("smart_grid", limits)
    plant = SimulatedPlant(config.environment, 0)
    with Deployment(plant, make_heuristic("greedy", config), config.coordination) as deployment:
        while not deployment.step().episodes:
            pass
        assert {shortfall.why for shortfall in deployment.summary().got_least} == {OWN_LIMIT_REACHED}


@pytest.mark.slow
def test_node_is_judged_by_the_packets_that_it_delivered():
    summary, states = deployed("iot", "best_channel", load=0.01)
    new = sum(state.draw["new"][0] for state in states)
    delivered = sum((state.offer.most * state.draw["delivery"])[0].max(axis=1) for state in states)
    shares = np.sort(delivered / new)[:3]
    assert [shortfall.share for shortfall in summary.got_least] == pytest.approx(shares)
    assert f"of its demand served, mostly because {REQUESTS_FELL_SHORT}" in Deployed(summary, None, {}).text()


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["cloud", "manufacturing"])
def test_losing_bidders_are_not_named(scenario):
    summary, _ = deployed(scenario, "random")
    assert not summary.got_least
    assert summary.jain == pytest.approx(summary.episodes[0]["jain"])


def test_only_the_retailer_of_a_supply_chain_has_demand():
    summary, _ = deployed("supply_chain", "newsvendor", demand=60)
    (retailer,) = summary.got_least
    assert retailer.share == pytest.approx(summary.episodes[0]["served_share"])
