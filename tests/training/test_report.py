"""The HTML report: its content, escaping, and independence from external resources."""

import json
import re
from html import unescape
from html.parser import HTMLParser
from pathlib import Path
from xml.etree import ElementTree

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.reporting.page import MAIN_SERIES, Curves, Finding, Line, Page, PageSection, PageTable
from camac_dra.run import main
from camac_dra.training.evaluation.allocation.episode_report import record_episode
from camac_dra.training.evaluation.comparison import compare
from camac_dra.training.evaluation.report import build_comparison_page
from tests.training.small_runs import SHORT_EPISODES, as_options

VOID = {"meta", "br", "wbr", "img", "link"}


class Checker(HTMLParser):
    """Asserts that HTML elements are closed, in the right order."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.seen: set[str] = set()
        self.ids: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.add(tag)
        self.ids += [value for name, value in attrs if name == "id" and value]
        if tag not in VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag


def checked(text: str) -> Checker:
    checker = Checker()
    checker.feed(text)
    assert not checker.open
    assert len(set(checker.ids)) == len(checker.ids)
    assert "script" not in checker.seen
    assert not re.findall(
        r'(?:src|href)="(?!#)[^"]', text.replace('xlink:href="#', "")
    )  # no external resources
    return checker


@pytest.mark.slow
def test_run_writes_a_self_contained_page(tmp_path: Path, root: Path) -> None:
    settings = {
        **SHORT_EPISODES,
        "training.output_dir": str(tmp_path),
        "training.name": "run",
        "training.report": "true",
        "environment.agent_names": "[a, <script>alert(1)</script>, '=1+1']",
    }
    options = as_options(settings)
    assert main(["--config", str(root / "rllib_configs" / "test.yaml"), "--quiet", *options]) == 0
    text = (tmp_path / "run" / "report.html").read_text()
    checked(text)
    assert len(text) < 200_000
    assert "The trained agents reach" in text
    assert "alert(1)" in text  # as text
    pictures = [path.read_text() for path in (tmp_path / "run" / "pictures").iterdir()]
    assert pictures
    assert all(ElementTree.fromstring(picture).tag.endswith("svg") for picture in pictures)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("evaluated", "rule"), [("fair_share", "greedy_agreed"), ("greedy_agreed", "fair_share")]
)
def test_page_reports_when_a_simple_rule_is_better(evaluated: str, rule: str) -> None:
    config = build_config({"environment": {"num_agents": 3, "max_episode_length": 20}})
    trained = HEURISTICS[evaluated]()
    trained.name = "trained"
    page = build_comparison_page(config, trained, compare([trained, HEURISTICS[rule]()], config, 12, 0), "t")
    checked(page.text())
    (finding,) = page.findings
    if rule == "greedy_agreed":
        assert [line.partition(" reach")[0] for line in finding.title] == [
            "A simple baseline",
            "Trained agents",
        ]
        assert "for the best simple baseline (greedy_agreed: requests all pending" in finding.lead
        better, *_ = finding.cautions
        assert better.startswith("To run greedy_agreed instead: python -m camac_dra.run")
        assert better.endswith(" --checkpoint RUN --policy greedy_agreed")
        assert finding.sections[0].heading == "The result is a loss against greedy_agreed"
    else:
        assert [line.partition(" reach")[0] for line in finding.title] == [
            "Trained agents",
            "The best simple baseline",
        ]
        assert "for the best simple baseline (fair_share" in finding.lead
        assert finding.cautions == ["This is a single training run; another may do slightly better or worse."]
        assert finding.sections[0].heading == "The result is a win against fair_share"


def test_page_reports_a_tie_with_a_simple_rule() -> None:
    config = build_config({"environment": {"num_agents": 3, "max_episode_length": 20}})
    trained = HEURISTICS["greedy_agreed"]()
    trained.name = "trained"
    page = build_comparison_page(
        config, trained, compare([trained, HEURISTICS["greedy_agreed"]()], config, 2, 0), "t"
    )
    assert page.findings[0].title[1] == "It is a tie with a simple baseline."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("earned", "heading"),
    [
        ([1.0, 5.0, 9.0, 9.1], "Most of the improvement came in the first 30 episodes"),
        ([1.0, 3.0, 5.0, 9.0], "The last evaluation scored highest"),
        ([5.0, 4.0, 3.0, 2.0], "Further training did not improve the agents"),
    ],
)
def test_page_reports_whether_more_training_would_help(earned: list[float], heading: str) -> None:
    config = build_config({"environment": {"num_agents": 3, "max_episode_length": 20}})
    trained = HEURISTICS["greedy"]()
    scores = list(zip((10, 20, 30, 40), earned, strict=True))
    page = build_comparison_page(config, trained, compare([trained], config, 2, 0), "t", scores)
    assert page.findings[0].sections[-1].heading == heading


def test_shadow_deployment_writes_a_report(
    tmp_path: Path, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    config = ["--config", str(root / "rllib_configs" / "test.yaml"), "--training.report", "true"]
    assert main(["deploy", "--policy", "fair_share", "--shadow", "--quiet", *config, "--log", "log"]) == 0
    text = (tmp_path / "log" / "report.html").read_text()
    checked(text)
    assert "The agents would have done" in text
    assert "Proposed allocation of" in text
    assert "no plant was connected" in text


def test_live_deployment_prints_no_shadow_comparison(
    tmp_path: Path, root: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = ["--config", str(root / "rllib_configs" / "test.yaml"), "--log", str(tmp_path)]
    assert main(["deploy", "--policy", "market_planner", "--quiet", *config]) == 0
    assert "would have earned" not in capsys.readouterr().out


@pytest.mark.parametrize("groups", [1, 2])
def test_recorded_capacity_is_the_total_over_all_groups(groups: int) -> None:
    limits = {"num_resources": 2, "resource_limits": {"cpu": 100.0, "memory": 50.0}}
    shared = {"num_agents": 4, "max_episode_length": 3, "constraints": {"num_groups": groups}}
    problem = build_config({"environment": {**limits, **shared}}).environment
    trace = record_episode(HEURISTICS["greedy"](), problem, 0)
    assert trace.capacity.tolist() == [[100.0, 50.0]] * 3


@pytest.mark.slow
def test_shadow_report_compares_per_agent_allocations_when_all_capacity_is_used(
    tmp_path: Path, root: Path
) -> None:
    """The totals are then equal, but the per-agent grants differ."""
    config = ["--config", str(root / "rllib_configs" / "test.yaml"), "--log", str(tmp_path / "log")]
    scarce = ["--environment.dynamics.synthetic.load", "6", "--environment.weights", "[1, 2, 9]"]
    figures = tmp_path / "figures.json"
    arguments = ["--policy", "myopic", "--shadow", "--quiet", "--json", str(figures)]
    assert main(["deploy", *arguments, *config, *scarce, "--training.report", "true"]) == 0
    summary = json.loads(figures.read_text())
    assert summary["granted_to"]["cpu"]["agent_2"] > 2 * summary["applied_to"]["cpu"]["agent_2"]
    text = unescape((tmp_path / "log" / "report.html").read_text())
    assert "The agents' grants would have earned" in text
    assert "compared with a fair share for every agent" in text
    assert "The agents would have done better." in text


@pytest.mark.parametrize("text", ["<b>", "a & b", "'\"><img src=x onerror=alert(1)>"])
def test_report_escapes_markup_in_text(text: str, tmp_path: Path) -> None:
    table = PageTable(text, [text], [[text]], text, {text: text})
    curves = Curves("picture", text, [Line(text, [1.0, 2.0])], marks=[(1.0, text, MAIN_SERIES)])
    finding = Finding(text, [text], text, [text], [(text, text)], [PageSection(text, [text], curves, table)])
    path = Page([finding], [text], {text: [text]}, text).write(tmp_path / "report.html")
    assert "img" not in checked(path.read_text()).seen
    picture = ElementTree.parse(tmp_path / "pictures" / "picture.svg")
    assert text in {element.text for element in picture.iter()}
