"""The API reference matches the docstrings and covers every public package."""

import pkgutil
from importlib import import_module

import camac_dra
from docs.generate_api import FOLDER, PAGES, generate_pages


def test_committed_pages_match_the_docstrings() -> None:
    pages = generate_pages()
    assert set(FOLDER.iterdir()) == set(pages)
    outdated = [path.name for path, text in pages.items() if path.read_text(encoding="utf-8") != text]
    assert outdated == [], "run: make docs"


def test_every_package_with_public_names_has_a_page() -> None:
    packages = [info.name for info in pkgutil.walk_packages(camac_dra.__path__, "camac_dra.") if info.ispkg]
    public = {name for name in packages if getattr(import_module(name), "__all__", ())}
    assert public | {"camac_dra.api"} == {
        f"camac_dra.{package}" for listed in PAGES.values() for package in listed
    }


def test_pages_show_signatures_summaries_and_arguments() -> None:
    page = generate_pages()[FOLDER / "environment.md"]
    assert "allocate(resource_id: str, amount: float) -> bool" in page
    assert "### ResourcePool.get_available" in page
    assert "**Raises:**\n\n- `" in page
    assert " at 0x" not in page
