"""Finds and checks a user's subclass of `Agent`."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from camac_dra.config.config_loader import import_callable, import_path
from camac_dra.config.schema.base import DOTTED, shown
from camac_dra.coordination.agent import Agent
from camac_dra.utils.customisation import accepts, signature_of, warn_if_nothing_is_overridden
from camac_dra.utils.errors import ConfigurationError


def load_agent_class(agent: str | Callable[..., Agent], *, has_model: bool) -> Callable[..., Agent]:
    """Return a subclass of `Agent`, or a `functools.partial` of one, given it or its dotted path.

    Raises:
        ConfigurationError: it is anything else, cannot be built, or needs the model that it would lack.
    """
    if isinstance(agent, str) and (agent.endswith(".py") or not re.fullmatch(DOTTED, agent)):
        raise ConfigurationError(f"--agent: must be MODULE.CLASS, such as mine.Negotiator, got {agent!r}")
    make_agent = import_callable(agent, "--agent") if isinstance(agent, str) else agent
    kind = agent_type(make_agent)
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
    return agent if isinstance(agent, str) else import_path(agent_type(agent))


def agent_type(make_agent: Any) -> Any:
    """Return the class, also of a `functools.partial`."""
    return make_agent.func if isinstance(make_agent, partial) else make_agent
