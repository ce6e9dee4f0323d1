"""The HTML report of a comparison: the result's own finding, and the parts that all reports share."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from camac_dra.config.config_loader import as_yaml
from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.reporting.page import Curves, Line, Page, PageSection
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks import task_for

_SCORE = ScoreMetric("score", "max")
_CONVERGED_SHARE = 0.95  # share of the total improvement at which training counts as converged


def build_comparison_page(
    config: Config,
    policy: RequestPolicy,
    comparison: ComparisonResult,
    title: str,
    scores: Sequence[tuple[int, float]] = (),
    again: Sequence[str] = (),
    caveats: Sequence[str] = (),
    appendix: Sequence[PageSection] = (),
) -> Page:
    """Build the HTML report page that compares a policy with its baselines.

    Args:
        title: name of the run.
        scores: the points of the learning curve, as (training episodes so far, validation score) pairs.
        again: commands that reproduce the report.
        caveats: warnings to the reader about the policy. They are shown before the warnings that are
            derived from ``comparison``.
        appendix: further sections, shown last.
    """
    page = comparison.report(config, policy, title)
    (finding,) = page.findings
    finding = replace(
        finding,
        cautions=[*getattr(policy, "caveats", ()), *caveats, *finding.cautions],
        sections=[*finding.sections, *_learning_sections(scores, config), *appendix],
    )
    return replace(
        page,
        findings=[finding],
        commands={"To reproduce this page:": again},
        settings=as_yaml(config, changed_only=True),
    )


def _learning_sections(scores: Sequence[tuple[int, float]], config: Config) -> Iterator[PageSection]:
    """Yield a section with the learning curve, if there are at least two scores."""
    if len(scores) < 2:
        return
    episodes, values = np.array(scores, np.float64).T
    gained = np.maximum.accumulate(values) - values[0]
    converged = int(np.argmax(gained >= _CONVERGED_SHARE * gained[-1]))
    if gained[-1] <= 0.0:
        heading = "Further training did not improve the agents"
        text = "No evaluation was better than the first."
    elif converged == len(scores) - 1:
        heading = "The last evaluation scored highest"
        text = "Longer training (training.num_episodes) may improve the agents."
    else:
        heading = f"Most of the improvement came in the first {episodes[converged]:,.0f} episodes"
        text = f"The last evaluation was after {episodes[-1]:,.0f} episodes."
    axis = task_for(config, probe=False).score_axis() or _SCORE
    caption = f"Validation {axis.key} by number of training episodes; {axis.direction}."
    line = Line(axis.key, values / axis.factor, episodes)
    yield PageSection(heading, [text], Curves("learning", caption, [line]))
