"""Finds the keys in a URL, and keeps them out of messages and files."""

import re

_PASSWORD = re.compile(r"^[^/]*//[^/?]*:([^?]*)@")
_KEY = re.compile(r"(?i)[?&][\w-]*(?:sig(?!n(?!ature))|token|secret|key|pass|pwd|auth)[^=&#]*=?([^&#]*)")
_AFTER_SCHEME = re.compile(r"(?s)(?<=://)(?:[^/?#]*@)?(?P<host>(?:\[[^]/]*]|[\w.-]*)(?::\d+)?)/?(?P<rest>.*)")


def keys_in(url: str) -> list[str]:
    """Return a URL's password, and the values of the query parameters that are named like credentials."""
    return _PASSWORD.findall(url) + _KEY.findall(url)


def redact(address: str) -> str:
    """Return a URL's scheme, host and port, since any other part may hold a key.

    Text without a scheme loses only its query string.
    """
    shortened = _AFTER_SCHEME.sub(lambda url: url["host"] + ("/..." if url["rest"] else ""), address)
    return shortened.partition("?")[0]
