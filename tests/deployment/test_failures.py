"""A policy that fails: the fallback, the log, one traceback, and the exit code."""

import csv
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from torch import nn

from camac_dra.apps.shop.running_shop import ShopRequest, deploy_shop
from camac_dra.apps.shop.running_shop import deploy as shop_deploy
from camac_dra.config.config_loader import build_config
from camac_dra.deployment import deploy_agent
from camac_dra.models import BaseModel
from camac_dra.run import main
from camac_dra.utils.errors import AgentError
from tests.apps.shop.test_running_shop import PATIENT, ScriptedShop
from tests.deployment.own_agents import Greedy, Plain, local_deployment
from tests.deployment.small_deployments import (
    PROBLEM,
    ConstantPolicy,
    communication_config,
    communication_policy,
    make_config,
)


class FailsInActors(BaseModel):
    """A network that trains, and raises when it is deployed."""

    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.layer = nn.Linear(input_size, output_size)

    def forward(self, state):
        if sys.argv[0].endswith("default_worker.py") and state.any():
            raise RuntimeError("no licence on this node")
        return self.layer(state)


def column(folder, name):
    with Path(folder, "decisions.csv").open() as file:
        return {row[name] for row in csv.DictReader(file)}


@pytest.mark.parametrize("agent", [None, Plain])
@pytest.mark.parametrize(
    ("actions", "cause", "tracebacks"),
    [
        (lambda rows, _: 1 / 0, "ZeroDivisionError", 1),
        (lambda rows, _: sys.exit(0), "called sys.exit(0)", 1),
        (lambda rows, _: np.full(rows.shape[:2], np.nan), "ActionError", 0),
    ],
)
def test_agents_of_a_failing_policy_get_their_fair_share(agent, actions, cause, tracebacks, caplog):
    with local_deployment(agent, make_config(), SimpleNamespace(actions=actions), 2) as deployment:
        for _ in range(3):
            state = deployment.plant.observe()
            grants = deployment.step().grants
            np.testing.assert_allclose(grants, np.minimum(state.askable, state.fair_share))
            assert deployment.last_decided.sources.tolist() == ["error"] * 4
    assert cause in str(deployment.failure)
    assert (len(caplog.messages), caplog.text.count("Traceback")) == (1, tracebacks)


def test_one_error_fails_the_deployment_although_the_agents_recover():
    with local_deployment(None, make_config(), ConstantPolicy(), 2) as deployment:
        deployment.run(2)
        assert deployment.failure is None
        for deployment.fleet.hosts[0]._policy.fail_after in (0, None):
            deployment.step()
        assert deployment.summary().fallbacks == {"error": 2}
    assert "the weights are missing" in str(deployment.failure)


def test_talking_agents_go_on_without_a_process_that_fails():
    config = communication_config().with_value("coordination.message_timeout", 1.0)
    with local_deployment(None, config, communication_policy(config), 2) as deployment:
        deployment.fleet.hosts[0]._decider = None
        deployment.run(2)
        assert deployment.last_decided.sources.tolist() == ["error", "error", "agents", "agents"]
    assert "AttributeError" in str(deployment.failure)


def test_a_deployment_fails_if_every_answer_is_late():
    with local_deployment(None, make_config(), ConstantPolicy(), 4) as deployment:
        deployment.fleet.slow.add(0)
        deployment.step()
        assert "because its answer was late" in str(deployment.failure)
        deployment.fleet.slow.clear()
        deployment.step()
        assert deployment.failure is None


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_deployment_after_training_fails_with_its_network(tmp_path, capsys, caplog):
    run = ["--training.output_dir", str(tmp_path), "--training.name", "run", "--quiet"]
    network = ["--model.type", f"{__name__}.FailsInActors"]
    assert main(["--config", "test", *run, *network, "--deploy", "--agents_per_actor", "100"]) == 2
    assert "no licence on this node" in capsys.readouterr().err
    assert caplog.text.count("Traceback") == 1
    assert column(tmp_path / "run/deployed", "decided_by") == {"error"}


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_function_raises_at_the_end_if_one_agent_has_failed(tmp_path):
    class OneFails(Greedy):
        def act(self, observation):
            return None if self.id == "agent_1" else super().act(observation)

    overrides = {**PROBLEM, **PATIENT}
    with pytest.raises(AgentError, match="got None, first in agent_1"):
        deploy_agent(OneFails, overrides=overrides, steps=2, agents_per_actor=4, log_dir=tmp_path)
    assert (column(tmp_path, "step"), column(tmp_path, "decided_by")) == ({"0", "1"}, {"agents", "error"})


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_the_rule_dispatches_a_running_shop_whose_agents_fail(tmp_path, monkeypatch):
    policy = SimpleNamespace(actions=lambda rows, _: np.full(len(rows), np.inf))
    monkeypatch.setattr(shop_deploy, "_load_bidders", lambda *_: policy)
    shop, request = ScriptedShop(), ShopRequest(steps=1, agents_per_actor=16, interval=0.0, log_dir=tmp_path)
    deployed = deploy_shop(shop, request, config=build_config("order_book", PATIENT))
    assert shop.received == [[{"order": "=B", "step": 10, "machine": "saw"}]]
    assert column(tmp_path, "decided_by") == {"error"}
    assert "bids must be finite" in str(deployed.failure)
