"""The decision loop with a user's agents, which also accounts for their messages and errors."""

import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from camac_dra.coordination.agent import Agent
from camac_dra.coordination.plant import Plant
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.host import BatchPolicy, Host
from camac_dra.deployment.runtime.telemetry import Summary
from camac_dra.deployment.runtime.user_agents.batches import send_batch
from camac_dra.deployment.runtime.user_agents.host import AgentSpec, UserAgentHost
from camac_dra.deployment.runtime.user_agents.message_ledger import MessageLedger
from camac_dra.deployment.runtime.user_agents.output import write_output
from camac_dra.deployment.runtime.user_agents.receipts import BriefedInputs, UserAnswer
from camac_dra.utils.config.config_loader import import_callable, import_path
from camac_dra.utils.customisation import accepts, signature_of, warn_if_nothing_is_overridden
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import CoordinationConfig
from camac_dra.utils.schema.base import DOTTED, shown

_log = logging.getLogger(__name__)


def load_agent_class(agent: str | Callable[..., Agent], *, has_model: bool) -> Callable[..., Agent]:
    """Return a subclass of `Agent`, or a `functools.partial` of one, given it or its dotted path.

    Raises:
        ConfigurationError: it is anything else, cannot be built, or needs the model that it would lack.
    """
    if isinstance(agent, str) and (agent.endswith(".py") or not re.fullmatch(DOTTED, agent)):
        raise ConfigurationError(f"--agent: must be MODULE.CLASS, such as mine.Negotiator, got {agent!r}")
    make_agent = import_callable(agent, "--agent") if isinstance(agent, str) else agent
    kind = _agent_type(make_agent)
    if not (isinstance(kind, type) and issubclass(kind, Agent)):
        raise ConfigurationError(
            f"--agent: must be a subclass of camac_dra.coordination.Agent, got {shown(make_agent)}"
        )
    arguments = ("agent_id", "env", "model")
    if not (accepts(make_agent, *arguments) or accepts(make_agent, *arguments, bus=None)):
        raise ConfigurationError(
            f"--agent: the class is called as {kind.__name__}(agent_id, env, model), but it takes "
            f"{signature_of(make_agent)}. Give its other arguments defaults"
        )
    if not has_model and kind.act is Agent.act and kind.__init__ is Agent.__init__:
        raise ConfigurationError(
            f"--agent: {kind.__name__} has no act of its own, so it needs the trained model of a --checkpoint"
        )
    warn_if_nothing_is_overridden(kind, Agent)
    return make_agent


def agent_path(agent: str | Callable[..., Agent]) -> str:
    """Return the dotted path of a user's class, by which its module is found for an upload."""
    return agent if isinstance(agent, str) else import_path(_agent_type(agent))


def _agent_type(make_agent: Any) -> Any:
    return make_agent.func if isinstance(make_agent, partial) else make_agent


class UserAgentDeployment(Deployment):
    """A `Deployment` in which instances of a user's subclass of `Agent` decide.

    ``docs/agents.md`` states the guarantees for their messages and errors.
    """

    def __init__(
        self,
        make_agent: Callable[..., Agent],
        plant: Plant,
        policy: BatchPolicy,
        coordination: CoordinationConfig,
        options: Options | None = None,
        **keywords: Any,
    ) -> None:
        """Start as `Deployment` does. With a `NoPolicy`, the agents' model is None."""
        self._make_agent = make_agent
        super().__init__(plant, policy, coordination, options, **keywords)
        self._ledger = MessageLedger(len(self.fleet))
        self.fleet.on_loss = self._on_loss
        self._cleanup.callback(self.fleet.call_idle, "close_agents", self._timeout)
        if self.options.chaos.drop or self.options.chaos.delay:
            _log.warning(
                "--chaos: drop and delay affect the messages of protocols and networks. Those of "
                "send_message are reliable; test them with kill_agents, kill_bus or partitions"
            )

    def _host_class(self) -> Callable[..., Host]:
        spec = AgentSpec(self._make_agent, self.plant.env.single_observation_space)
        return partial(UserAgentHost, agent_spec=spec)

    def _reads_own_rows(self, policy: BatchPolicy | None) -> bool:
        return False  # a user's agent may read its whole observation

    def summary(self) -> Summary:
        """Return a summary of all decisions so far, with the counts of the agents' messages."""
        return replace(super().summary(), agent_messages=self._ledger.counts())

    def _request(self, inputs: Mapping[int, DecisionInputs], timeout: float) -> dict[int, AgentAnswer]:
        cut = {index for index, agents in enumerate(self._members) if self._agents[agents[0]] in self._cut}
        self._ledger.resend(partial(send_batch, self.bus))
        briefings = self._ledger.brief(inputs.keys(), cut)
        briefed = {
            index: BriefedInputs(**vars(each), briefing=briefings[index]) for index, each in inputs.items()
        }
        return super()._request(briefed, timeout)

    def _on_loss(self, process: int) -> None:
        self._ledger.note_loss(process)
        self._ledger.resend(partial(send_batch, self.bus))  # their receivers may be waiting already

    def _on_answer(self, process: int, answer: AgentAnswer) -> None:
        if isinstance(answer, UserAnswer):  # otherwise, the trained policy has raised
            if answer.receipt is not None:
                self._ledger.add(process, answer.receipt)
            write_output(answer.output)
        super()._on_answer(process, answer)
