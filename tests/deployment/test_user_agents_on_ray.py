"""A user's Agent in real Ray actors: the command, the function, and killed processes."""

import json
import logging
import os
import sys
from collections import defaultdict
from functools import partial
from unittest import mock

import numpy as np
import pytest

from camac_dra.coordination import Agent, Protocol, SimulatedPlant
from camac_dra.deployment import deploy_agent
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.user_agents.host import AgentSpec
from camac_dra.run import main
from camac_dra.utils.errors import ConfigurationError, FleetError, ProtocolError
from tests.deployment.own_agents import Numbering, read_events
from tests.deployment.small_deployments import PROBLEM, make_config

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_cluster")]
AGENTS = "tests.deployment.own_agents"
PATIENT = 60.0  # a message timeout that no loaded machine reaches


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def start(agent, timeout=PATIENT):
    config = make_config(message_timeout=timeout)
    plant = SimulatedPlant(config.environment, 0)
    return Deployment(plant, None, config.coordination, Options(2), agent=AgentSpec(agent))


def test_command_runs_the_class_with_the_checkpoints_policy(tmp_path, capsys):
    assert main(["--config", "test", "--training.name", "run", "--quiet"]) == 0
    results = []
    for agent in ([], ["--agent", f"{AGENTS}.Plain"]):
        options = ["--agents_per_actor", "100", "--protocol", "centralized", "--json", "result.json"]
        assert main(["deploy", "--checkpoint", "runs/run", *options, *agent, "--quiet"]) == 0
        results.append(json.loads((tmp_path / "result.json").read_text()))
    assert results[0]["granted_to"] == results[1]["granted_to"]
    assert results[1]["agent_messages"] == dict.fromkeys(("sent", "delivered", "dead", "waiting", "late"), 0)
    assert "Messages:    0 sent, 0 delivered, 0 dead" in capsys.readouterr().out


def test_command_fails_if_no_decision_was_the_agents_own(capsys, caplog):
    options = ["--steps", "3", "--agents_per_actor", "10", "--quiet"]
    assert main(["deploy", "--agent", f"{AGENTS}.Broken", *options]) != 0
    output = capsys.readouterr()
    assert "Fallbacks:   30 error" in output.out
    assert "(30 times)" in output.out
    assert "an agent failed: KeyError: 'no plan for agent_0'" in output.err
    assert caplog.text.count("Traceback") == 1


def test_function_takes_a_local_class_with_a_plant_in_shadow_mode_and_shows_its_output(capsys, caplog):
    caplog.set_level(logging.INFO, "mine")

    class Talking(Agent):
        visits = np.zeros(1)

        def receive_message(self, message):
            print(self.id, "heard", message["from"])

        def act(self, observation):
            self.visits += 1  # Ray's own arguments are read-only
            if self.id == "agent_0":
                logging.getLogger("mine").info(
                    "knows %d states", len(self.neighbor_states), extra={"agent": self}
                )
                print("to stderr", file=sys.stderr)
                self.send_message("agent_3", {"from": self.id})
            return 9

    plant = "tests.deployment.small_deployments.read_only_plant"
    overrides = {**PROBLEM, "coordination.protocol": "gossip", "coordination.message_timeout": PATIENT}
    deployed = deploy_agent(
        Talking, overrides=overrides, steps=3, agents_per_actor=2, plant=plant, shadow=True
    )
    output = capsys.readouterr()
    assert (output.out, output.err.count("to stderr")) == ("agent_3 heard agent_0\n" * 2, 3)
    logged = [record.getMessage() for record in caplog.records if record.name == "mine"]
    assert logged == ["knows 0 states", "knows 2 states", "knows 2 states"]
    assert (deployed.summary.agent_messages.delivered, deployed.summary.fallbacks) == (2, {})


def test_error_of_the_constructor_shows_its_traceback():
    class Unbuildable(Numbering):
        def __init__(self, *arguments):
            raise OSError("no licence")

    with pytest.raises(
        FleetError, match=r"(?s)of agent_0 raised:\nTraceback.*on_ray.py.*OSError: no licence$"
    ):
        deploy_agent(Unbuildable, agents_per_actor=10)


def test_process_that_dies_while_closing_is_not_replaced(tmp_path):
    class Dying(Numbering):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            (tmp_path / self.id).write_text("new")

        def close(self):
            (tmp_path / self.id).write_text("saved")
            if self.id == "agent_1":
                os._exit(7)

    with start(Dying) as deployment:
        deployment.step()
        actors = [process.actor for process in deployment.fleet._processes]
    assert [process.actor for process in deployment.fleet._processes] == actors
    assert {file.read_text() for file in tmp_path.iterdir()} == {"saved"}
    assert "close() did not finish for agent_1" in str(deployment.failure)


def test_crash_in_the_constructor_is_called_a_death():
    class Crashing(Numbering):
        def __init__(self, *arguments):
            os._exit(7)

    with pytest.raises(FleetError, match="an agent process died while it was starting"):
        deploy_agent(Crashing, agents_per_actor=10)


def test_address_is_refused_in_a_process_that_is_connected_already():
    with pytest.raises(ConfigurationError, match="address: cannot be used, because this process is already"):
        deploy_agent(Numbering, address="127.0.0.1:9")


def test_protocol_names_the_function_for_actor_handles():
    with start(Numbering) as deployment, pytest.raises(ProtocolError, match=r"deployment\.deploy_agent"):
        Protocol().coordinate([deployment.fleet._processes[0].actor])


def streams(events):
    """Return the numbers that were received, by sender, its process, the recipient and its process."""
    numbers = defaultdict(list)
    for event in events:
        if "sender" in event:
            key = event["sender"], event["message"]["pid"], event["agent"], event["pid"]
            numbers[key].append(event["message"]["number"])
    return numbers


def only_the_living(fleet, indices, seconds):
    """Collect answers, but no replacement, however quickly it starts."""
    return Fleet._collect(fleet, set(indices) - set(fleet.dead), seconds)


def test_interrupted_decision_sends_nothing_and_its_messages_reach_the_replacement(tmp_path):
    with start(partial(Numbering, folder=tmp_path, fatal=("agent_1", 3)), timeout=PATIENT) as deployment:
        deployment.run(4)
        with mock.patch.object(deployment.fleet, "_collect", partial(only_the_living, deployment.fleet)):
            deployment.run(2)
        deployment.fleet.await_replacements(PATIENT, lambda: False)
        counts = deployment.run(2).agent_messages
    by_pair = defaultdict(list)
    for (sender, _, recipient, _), numbers in streams(read_events(tmp_path)).items():
        by_pair[sender, recipient].append(numbers)
    assert sorted(by_pair["agent_2", "agent_1"]) == [[0, 1, 2], [2, 3, 4, 5, 6]]
    assert sorted(by_pair["agent_0", "agent_3"]) == [[0], [0, 1, 2]]  # the old process died before its 3 left
    assert sorted(by_pair["agent_0", "agent_1"]) == [[0], [0, 1, 2], [2]]  # from the same process
    assert (counts.dead, counts.waiting) == (0, 8)


def test_killed_bus_actors_lose_and_double_nothing(tmp_path):
    with start(partial(Numbering, folder=tmp_path)) as deployment:
        for _ in range(2):
            deployment.run(5)
            deployment.bus.kill_shard(0)
        counts = deployment.run(5).agent_messages
    events = read_events(tmp_path)
    assert list(streams(events).values()) == [list(range(14))] * 8
    assert all(event["number"] == event["message"]["number"] + 1 for event in events if "sender" in event)
    assert (counts.sent, counts.delivered, counts.dead, counts.late) == (120, 112, 0, 0)
