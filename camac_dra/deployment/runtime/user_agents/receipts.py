"""The records that agent processes and the main process exchange about the agents' messages."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.user_agents.output import Output


class BatchId(NamedTuple):
    """The identity of a batch among those to one process. Batches are delivered in this order."""

    decision: int
    sender: int  # a process


class Batch(NamedTuple):
    """The messages from one process to another in one decision."""

    data: bytes  # a pickled list of (sender, recipient, pickled message)
    recipients: Counter[str]


@dataclass(frozen=True)
class Briefing:
    """A process's delivery instructions for one decision."""

    decision: int  # counts all decisions of the deployment
    due: frozenset[BatchId] = frozenset()  # to deliver now
    deferred: frozenset[BatchId] = frozenset()  # to keep: behind a partition, or not yet in a receipt
    unreachable: frozenset[int] = frozenset()  # the processes behind a partition
    waiting: Mapping[str, int] = field(default_factory=dict)  # messages by recipient, if it cannot read now
    published: Mapping[int, int] = field(default_factory=dict)  # by process, the decision of its last states


@dataclass
class Receipt:
    """A process's report of the batches that it sent and read in one decision."""

    sent: dict[int, Batch] = field(default_factory=dict)  # by receiving process
    read: list[BatchId] = field(default_factory=list)
    missed: list[BatchId] = field(default_factory=list)  # due, but not there in time
    rejected: int = 0  # messages that were read, but that their recipients did not handle or had to drop
    refused: int = 0  # messages whose batch the bus did not accept
    has_published: bool = False  # whether any agent published its state


@dataclass(frozen=True)
class BriefedInputs(DecisionInputs):
    """The inputs of a process that runs a user's agents."""

    briefing: Briefing = field(default_factory=lambda: Briefing(0))
    episodes_begun: int = 1  # in the whole deployment


@dataclass(frozen=True)
class UserAnswer(AgentAnswer):
    """The answer of a process that runs a user's agents."""

    receipt: Receipt | None = None  # None outside a decision, or if the policy has raised
    unsent: int = 0  # messages that were accepted after the last decision
    output: Output = field(default_factory=Output)
