"""Users' agents for the tests of ``deploy --agent``, and a deployment of them without Ray."""

import json
import os
import pickle
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from camac_dra.coordination import Agent, MessageBus, SimulatedPlant
from camac_dra.coordination.bus.pickling import dumps
from camac_dra.deployment.runtime import loop
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.user_agents import output
from camac_dra.deployment.runtime.user_agents.batches import mailbox_of
from camac_dra.deployment.runtime.user_agents.host import AgentSpec


class Plain(Agent):
    pass


class Greedy(Agent):
    def act(self, observation):
        return 9


class Broken(Agent):
    def act(self, observation):
        raise KeyError(f"no plan for {self.id}")


class Numbering(Agent):
    """Sends numbered messages to its neighbours. It logs its actions and messages, in a file per process."""

    def __init__(self, agent_id, env, model, folder=None, fatal=None):
        super().__init__(agent_id, env, model)
        self.folder, self.fatal = folder, fatal
        self.number = 0
        self.log = []

    def write(self, **event):
        self.log.append({"agent": self.id, "pid": os.getpid(), "number": self.number, **event})
        if self.folder is not None:
            with Path(self.folder, f"{os.getpid()}.jsonl").open("a") as file:
                file.write(json.dumps(self.log[-1]) + "\n")

    def receive_message(self, message, sender_id):
        self.write(sender=sender_id, message=message)

    def act(self, observation):
        for neighbour in self.neighbors:
            if self.send_message(neighbour, {"pid": os.getpid(), "number": self.number}):
                self.write(to=neighbour)
        if self.fatal == (self.id, self.number) and not Path(self.folder, "died").exists():
            Path(self.folder, "died").touch()
            os._exit(1)
        self.number += 1
        return 3


def read_events(folder):
    """Return the events that `Numbering` agents have logged, in order within each process."""
    lines = [line for file in Path(folder).glob("*.jsonl") for line in file.read_text().splitlines()]
    return [json.loads(line) for line in lines]


class ThreadFleet(Fleet):
    """Runs the hosts in this process.

    Those in ``paused`` get no decisions. Those in ``slow`` decide, but answer only when they leave that set.
    """

    def __init__(self, specs, bus, *arguments):
        super().__init__([], bus, 0.0, 0.0)
        self._specs = specs
        self.hosts = [self._build(spec) for spec in specs]
        self.paused, self.slow = set(), set()
        self._unsent = {}
        self.talks = getattr(specs[0].policy, "audience", "nobody") != "nobody"
        self.talks |= specs[0].coordination.protocol in ("distributed_consensus", "gossip")

    def _build(self, spec):
        with mock.patch.object(output, "LogCollector", return_value=SimpleNamespace(take=list)):
            return spec.host(deepcopy(spec), self._bus)

    def __len__(self):
        return len(self.hosts)

    @property
    def idle(self):
        return [index for index in range(len(self)) if index not in {*self.paused, *self._unsent}]

    def supervise(self):
        for index in self._unsent.keys() - self.slow:
            self.on_answer(index, self._unsent.pop(index))

    def kill(self, index):
        """Replace a host at once. An answer that it has not sent is lost."""
        self._unsent.pop(index, None)
        client = self._bus._client
        for name in (self.hosts[index].host._mailbox, mailbox_of(index)):
            client.drop_inbox(client.inbox(name), "killed")
        self.on_loss(index)
        self.hosts[index] = self._build(self._specs[index])

    def request_decisions(self, inputs, seconds):
        def decide(index):
            answer = self.hosts[index].decide(pickle.loads(dumps(inputs[index], portable=True)))
            return pickle.loads(dumps(answer, portable=True))

        # Threads cannot each redirect the output, and only hosts that wait for each other need them.
        with ThreadPoolExecutor(len(self)) as threads, mock.patch("sys.stdout"), mock.patch("sys.stderr"):
            answers = dict(zip(inputs, (threads.map if self.talks else map)(decide, inputs), strict=True))
        self._unsent |= answers
        self.supervise()
        return {index: answer for index, answer in answers.items() if index not in self.slow}

    def call(self, method, indices, seconds):
        answers = {index: getattr(self.hosts[index], method)() for index in indices}
        for index, answer in answers.items():
            self.on_answer(index, answer)
        return answers

    def get_status(self, index, agent, seconds):
        return self.hosts[index].get_status(agent)


def in_this_process():
    """Return a context in which new deployments run their hosts in this process."""

    def local_bus(timeout, *, backend, **keywords):
        return MessageBus(timeout, backend="local", **keywords)

    return mock.patch.multiple(loop, Fleet=ThreadFleet, MessageBus=local_bus)


def local_deployment(agent, config, policy=None, per_actor=1, plant=None, seed=0, **options):
    """Return a deployment whose hosts run in this process; without a user's ``agent`` if that is None."""
    plant = plant or SimulatedPlant(config.environment, 3)
    spec = agent and AgentSpec(agent, seed)
    with in_this_process():
        return Deployment(plant, policy, config.coordination, Options(per_actor, **options), agent=spec)


def agents_of(deployment):
    """Return the agents of a `local_deployment`, by ID."""
    return {agent.id: agent for each in deployment.fleet.hosts for agent in each._agents}


def counts_of(deployment):
    return +Counter(vars(deployment.agent_messages))
