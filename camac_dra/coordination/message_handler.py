"""The call of an `Agent.receive_message`, whose override may take the sender in several ways, or omit it."""

import inspect
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from camac_dra.utils.customisation import accepts, signature_of

_Call = Callable[[Callable[..., Any], dict[str, Any], str], Any]


def call_handler(handler: Callable[..., Any], message: dict[str, Any], sender: str) -> Any:
    """Return the handler's result for a message, and pass the sender if its signature has room for it."""
    if inspect.ismethod(handler):  # all agents of a class share its function
        return _call_of_method(handler.__func__)(handler, message, sender)
    return _call_of(handler)(handler, message, sender)


@lru_cache(maxsize=128)  # reading a signature takes longer than delivering a message
def _call_of_method(function: Callable[..., Any]) -> _Call:
    return _call_of(partial(function, None))


def _call_of(handler: Callable[..., Any]) -> _Call:
    names = list(signature_of(handler).parameters)
    if names[:2] in (["sender_id", "message"], ["sender", "message"]):
        return lambda handler, message, sender: handler(sender, message)
    if accepts(handler, {}, ""):
        return lambda handler, message, sender: handler(message, sender)
    keyword = "sender" if "sender" in names else "sender_id"
    if accepts(handler, {}, **{keyword: ""}):
        return lambda handler, message, sender: handler(message, **{keyword: sender})
    return lambda handler, message, sender: handler(message)
