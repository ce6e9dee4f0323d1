"""The main process's side of a user's agents: their messages, their output and their closing."""

import logging
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import numpy as np

from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.failures import Failure
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.user_agents.batches import send_batch
from camac_dra.deployment.runtime.user_agents.host import close_seconds
from camac_dra.deployment.runtime.user_agents.message_ledger import MessageLedger
from camac_dra.deployment.runtime.user_agents.output import write_output
from camac_dra.deployment.runtime.user_agents.receipts import BriefedInputs, UserAnswer

_log = logging.getLogger(__name__)


class Supervisor:
    """Serves the `UserAgentHost` of each process. ``docs/coordination.md`` states the guarantees."""

    def __init__(self, fleet: Fleet, bus: MessageBus, names: Sequence[list[str]], chaos: ChaosSpec) -> None:
        """``names`` has the IDs of each process's agents."""
        self.ledger = MessageLedger(len(names))
        self._fleet = fleet
        self._names = names
        self._send = partial(send_batch, bus)
        self._episode_start = 0
        self._episodes = 1
        fleet.on_loss = self._on_loss
        if chaos.drop or chaos.delay:
            _log.warning(
                "--chaos: drop and delay affect the messages of protocols and networks. Those of "
                "send_message are reliable; test them with kill_agents, kill_bus or partitions"
            )

    def brief(
        self, inputs: Mapping[int, DecisionInputs], cut: Collection[str], episode_start: int
    ) -> dict[int, DecisionInputs]:
        """Begin a decision, and add to each process's inputs. The agents in ``cut`` are partitioned off."""
        self._episodes += episode_start != self._episode_start
        self._episode_start = episode_start
        self.ledger.resend(self._send)
        briefings = self.ledger.brief(inputs, {n for n, names in enumerate(self._names) if names[0] in cut})
        return {
            process: BriefedInputs(**vars(each), briefing=briefings[process], episodes_begun=self._episodes)
            for process, each in inputs.items()
        }

    def note(self, process: int, answer: AgentAnswer) -> None:
        """Account for the messages in an answer, even in a late one, and show its output."""
        if isinstance(answer, UserAnswer):
            if answer.receipt is not None:
                self.ledger.add(process, answer.receipt)
            self.ledger.add_unsent(answer.unsent)
            write_output(answer.output)

    def close_agents(self, timeout: float) -> None:
        """Close the agents of the living processes, one per process at a time; fail for those left open."""
        self._fleet.replaces = False  # a constructor could overwrite what its predecessor has just saved
        left = {n: list(names) for n, names in enumerate(self._names) if n not in self._fleet.dead}
        while left:
            answers = self._fleet.call("close_next", left, 2 * close_seconds(timeout))
            for process in left.keys() - answers.keys():
                problem = f"close() did not finish for {', '.join(left[process])}: the process hung or died"
                failures = {problem: Failure(problem, "", 1)}
                self._fleet.on_answer(process, AgentAnswer(0, np.empty(0), failures=failures))
            left = {process: left[process][1:] for process in answers if left[process][1:]}

    def _on_loss(self, process: int) -> None:
        self.ledger.note_loss(process)
        self.ledger.resend(self._send)  # their receivers may be waiting already
