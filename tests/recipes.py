"""Reads a recipe from the manual."""

import re

from tests.test_readme import ROOT, commands


class Recipe:
    """The section of a ``page`` under one ``heading``, with the arguments of its commands."""

    def __init__(self, page: str, heading: str) -> None:
        self.text = (ROOT / page).read_text("utf-8").split(f"# {heading}\n")[1].split("\n## ")[0]
        self.commands = commands(self.text)

    def block(self, language: str) -> str:
        """Return the first code block in ``language``."""
        return re.findall(f"```{language}\n(.*?)```", self.text, re.DOTALL)[0]
