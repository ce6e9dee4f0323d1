"""Generate the pages in ``docs/api/`` from the public names' docstrings; ``make docs`` runs this."""

import inspect
import re
from annotationlib import Format
from collections.abc import Iterator, Mapping
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
FOLDER = ROOT / "docs" / "api"
LINE_LENGTH = 110

PAGES = {
    "runs": ("api",),
    "environment": (
        "environment",
        "environment.allocation",
        "environment.dynamics",
        "environment.third_party",
    ),
    "models": ("models", "models.heuristics"),
    "training": ("training",),
    "rllib": ("rllib",),
    "coordination": ("coordination", "coordination.agreement", "deployment"),
    "plants": ("apps.plants", "apps.plants.kubernetes", "apps.shop.running_shop"),
    "planning": ("apps.planning", "tables"),
    "scheduling": ("apps.shop.scheduling",),
    "utils": ("utils", "config.schema"),
}
"""The packages on each page. A page documents every name in their ``__all__``."""


def generate_pages() -> dict[Path, str]:
    """Return the Markdown text of every page, by path."""
    pages = {}
    for title, packages in PAGES.items():
        parts = ["<!-- Generated from the docstrings by `make docs`. Do not edit. -->"]
        documented: dict[str, Any] = {}
        for package in packages:
            parts.extend(_document_package(f"camac_dra.{package}", documented))
        pages[FOLDER / f"{title}.md"] = "\n\n".join(filter(None, parts)) + "\n"
    return pages


def _document_package(package: str, documented: dict[str, Any]) -> Iterator[str]:
    """Document the public names that are not in ``documented`` yet, and add them to it."""
    module = import_module(package)
    yield f"# {package}"
    yield _format_docstring(module).partition("\n\n")[0]
    for name in module.__all__:
        member = getattr(module, name)
        if name in documented and documented[name] is member:
            continue
        documented[name] = member
        yield f"## {name}"
        if isinstance(member, Mapping):
            yield f"A mapping with the keys {', '.join(f'`{key}`' for key in member)}."
        elif not _is_defined_here(member):
            yield _describe_constant(member)
        elif member.__name__ != name:
            yield f"An alias of `{member.__name__}`."
        else:
            yield from _document_definition(name, member)


def _is_defined_here(member: Any) -> bool:
    """Return whether ``member`` is a class or function of this project."""
    is_definition = inspect.isclass(member) or inspect.isfunction(member)
    return is_definition and member.__module__.startswith("camac_dra")


def _describe_constant(value: Any) -> str:
    if inspect.isclass(value):
        return f"An alias of `{value.__module__}.{value.__name__}`."
    return f"`{value!r}`"


def _document_definition(name: str, definition: Any) -> Iterator[str]:
    source = Path(inspect.getfile(inspect.unwrap(definition))).resolve().relative_to(ROOT).as_posix()
    if hasattr(definition, "model_fields"):
        yield "Its fields are listed in [settings](../settings.md)."
    elif inspect.isfunction(definition) or _is_defined_here(definition.__init__):
        yield _format_signature(name, definition)
    yield _format_docstring(definition)
    yield f"Source: [{source}](../../{source})"
    if inspect.isclass(definition):
        yield from _document_members(definition)


def _document_members(cls: type) -> Iterator[str]:
    """Document the public methods and properties of a class, including those of its private bases."""
    members: dict[str, Any] = {}
    for base in filter(_is_defined_here, cls.__mro__):
        if base is not cls and _is_exported(base):
            yield f"It inherits from `{base.__name__}`."
            break
        members = {**vars(base), **members}
    for name, member in members.items():
        if name.startswith("_"):
            continue
        if isinstance(member, property | cached_property):
            yield f"### {cls.__name__}.{name}"
            yield _format_docstring(member)
        elif inspect.isroutine(member) and inspect.getdoc(getattr(cls, name)):
            yield f"### {cls.__name__}.{name}"
            yield _format_signature(name, getattr(cls, name))
            yield _format_docstring(getattr(cls, name))


def _is_exported(cls: type) -> bool:
    modules = [import_module(f"camac_dra.{package}") for packages in PAGES.values() for package in packages]
    return any(cls.__name__ in module.__all__ and getattr(module, cls.__name__) is cls for module in modules)


class _Verbatim(str):
    """Text that a signature shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _unquote(annotation: Any) -> Any:
    return _Verbatim(annotation) if isinstance(annotation, str) else annotation


def _format_signature(name: str, function: Any) -> str:
    """Return a code block with the signature, one parameter per line if it is long."""
    signature = inspect.signature(function, annotation_format=Format.STRING)
    parameters: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not any(text[0] == "*" for text in parameters):
            parameters.append("*")
        if parameter.name == "self":
            continue
        if inspect.isroutine(parameter.default):
            parameter = parameter.replace(default=_Verbatim(parameter.default.__name__))
        parameters.append(str(parameter.replace(annotation=_unquote(parameter.annotation))))
    has_result = not inspect.isclass(function) and signature.return_annotation is not signature.empty
    result = f" -> {signature.return_annotation}" if has_result else ""
    text = f"{name}({', '.join(parameters)}){result}"
    if len(text) > LINE_LENGTH:
        text = "\n".join([f"{name}(", *(f"    {parameter}," for parameter in parameters), f"){result}"])
    return f"```text\n{text}\n```"


def _format_docstring(definition: Any) -> str:
    """Convert a docstring in Google style to Markdown."""
    text = (inspect.getdoc(definition) or "").replace("``", "`")
    return "\n\n".join(_format_paragraph(paragraph) for paragraph in text.split("\n\n"))


def _format_paragraph(paragraph: str) -> str:
    """Turn a section such as ``Args:`` into a list; other paragraphs are Markdown already."""
    heading, _, body = paragraph.partition("\n")
    if heading not in ("Args:", "Attributes:", "Raises:", "Returns:", "Yields:"):
        return re.sub(r"::$", ":", paragraph)
    entries = [" ".join(entry.split()) for entry in re.split(r"\n(?= {4}\S)", body)]
    if heading in ("Returns:", "Yields:"):
        return f"**{heading}** {' '.join(entries)}"
    items = [re.sub(r"^([\w*]+(?:, [\w*]+)*):", r"`\1`:", entry) for entry in entries]
    return "\n".join([f"**{heading}**", "", *(f"- {item}" for item in items)])


if __name__ == "__main__":
    for path, page in generate_pages().items():
        path.write_text(page, encoding="utf-8")
