"""What came of a benchmark: tables for people and for pandas, and a page.

A run's **score** is how far it got from random actions, 0, to the optimum, 1, on the held-out episodes of its
scenario, so that scenarios can be put together; where no optimum is known, the best rule stands for it, and
where no rule beats random actions the best run.

::

    DIR/runs.csv           a row per run, rule and optimum, with all measures
    DIR/curves.csv         a row per evaluation on the way
    DIR/scores.csv         interquartile means with 95 % intervals, by scenario and over all
    DIR/profiles.csv       share of runs that score more than a threshold
    DIR/improvement.csv    how likely a run of one algorithm is better than one of another
    DIR/report.html        the same for people
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from rich.table import Table as ScreenTable

from camac_dra.training.runs.run_directory import METRICS, REPORT
from camac_dra.training.studies.benchmark import RULES, Run, earned
from camac_dra.utils.errors import OutputError
from camac_dra.utils.file_handler import FileHandler
from camac_dra.utils.reporting.page import KINDS, Curves, Finding, Line, Page, Section, Table, dot
from camac_dra.utils.reporting.progress import table_of
from camac_dra.utils.reporting.statistics import (
    Interval,
    interquartile_mean,
    performance_profile,
    probability_of_improvement,
    stratified_bootstrap_interval,
)

Rows = list[dict[str, Any]]  # of a table

TRAINED, RULE, OPTIMUM = "trained", "rule", "optimum"  # kinds of rows in runs.csv
ALL = "all"  # scenarios together
THRESHOLDS, POINTS = 41, 25  # of a profile, and of a learning curve
LOWEST = -1.0  # score that a profile shows
FEW_RUNS = 3  # of each algorithm: with less, chance may decide
NOTES = (
    "Scores in % of the way from random actions to the optimum, on held-out episodes: interquartile means "
    "over runs with 95 % stratified bootstrap intervals (Agarwal et al. 2021). Where no optimum is known, "
    "100 % is the best rule, or the best run where no rule beats random actions.\n"
    "all: the scenarios that every algorithm played."
)


@dataclass(frozen=True)
class Findings:
    """What all runs of a benchmark came to, as rows of tables."""

    runs: Rows
    curves: Rows
    scores: Rows
    profiles: Rows
    improvement: Rows

    @classmethod
    def of(cls, runs: Sequence[Run]) -> Findings:
        """Read what the runs that are over have written.

        Raises:
            OutputError: none of them is, or not the rules of its scenario.
        """
        over = [(run, result) for run in runs if (result := run.result()) is not None]
        reached: dict[str, list[float]] = {}  # by trainings in a scenario
        for run, result in over:
            if run.algorithm != RULES:
                reached.setdefault(run.scenario, []).append(earned(result["measures"]))
        scales = {
            run.scenario: _scale(result, reached.get(run.scenario, ()))
            for run, result in over
            if run.algorithm == RULES
        }
        over = [(run, result) for run, result in over if run.scenario in scales]
        table = [row for run, result in over for row in _rows(run, result, scales[run.scenario])]
        trained = [row for row in table if row["kind"] == TRAINED]
        if not trained:
            raise OutputError("no run of the benchmark got to its end beside the rules of its scenario")
        curves = [row for run, _ in over if run.algorithm != RULES for row in _curve(run)]
        together = _together(trained)
        rng = np.random.default_rng(0)
        return cls(
            table,
            curves,
            _summary(trained, together, rng),
            _profiles(together, rng),
            _improvement(together, rng),
        )

    def write(self, folder: Path, again: str) -> None:
        """Write all tables, and the page; ``again`` is the command that made them.

        Raises:
            OutputError: they cannot be written there.
        """
        for name, rows in vars(self).items():
            if rows:  # of one algorithm alone there are no pairs
                FileHandler.save(pd.DataFrame(rows).convert_dtypes(), folder / f"{name}.csv")
        self._page(folder.name, again).write(folder / REPORT)

    @property
    def algorithms(self) -> list[str]:
        """Return all of them, as they were given."""
        return list(_by("algorithm", self.scores))

    def answer(self) -> str:
        """Return in a sentence who is best; empty where there is one algorithm only."""
        if not self.improvement:
            return ""
        best = self.improvement[0]
        return (
            f"{best['better']} is best, {best['than']} second: a run of the one scores more than one of the "
            f"other with probability {best['probability']:.2f} [{best['low']:.2f}, {best['high']:.2f}]."
        )

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return headings, and a row for each scenario."""
        rows = []
        for scenario, own in _by("scenario", self.scores).items():
            shown = {row["algorithm"]: _percent(row) for row in own}
            best = self._best_rule(scenario)
            rule = "" if best is None else f"{100 * best['score']:.1f} {best['algorithm']}"
            rows.append([scenario, *(shown.get(name, "-") for name in self.algorithms), rule])
        return ["scenario", *self.algorithms, "best rule"], rows

    def table(self) -> ScreenTable:
        """Return the scores as a table for the screen."""
        return table_of(*self.cells(), ALL)

    # The page

    def _page(self, title: str, again: str) -> Page:
        scenarios = _by("scenario", self.scores)
        reached = [f"{row['algorithm']} reaches {100 * row['score']:.0f} %." for row in self.scores[-1:]]
        answer = reached
        lead = ""
        if self.improvement:
            best = self.improvement[0]
            chance, low, high = (f"{100 * best[name]:.0f}" for name in ("probability", "low", "high"))
            answer = [f"{best['better']} learns best."]
            if best["low"] <= 0.5:
                answer = [f"{best['better']} and {best['than']}:", "nobody can say which is better."]
            lead = (
                f"A training with {best['better']} reaches more than one with {best['than']} in {chance} of "
                f"100 cases. The true figure may be anywhere from {low} to {high}."
            )
        cautions = []
        for scenario, own in scenarios.items():
            rule = self._best_rule(scenario)
            trained = max(100 * row["score"] for row in own)
            if rule is not None and not self._has_optimum(scenario):
                top = "rule" if rule["score"] > 0.0 else "training"
                cautions.append(f"{scenario}: no optimum is known, 100 % is the best {top}.")
            if rule is not None and 100 * rule["score"] >= trained:
                beside = f"{rule['algorithm']}, a simple rule, reaches {100 * rule['score']:.1f} %"
                cautions.append(f"{scenario}: {beside}, trained agents {trained:.1f} %.")
        if (least := min(row["runs"] for row in self.scores)) < FEW_RUNS:
            cautions.append(f"Some had {least} training{'s' * (least > 1)} only: chance may decide.")
        sections = [self._scenario(name, rows) for name, rows in reversed(scenarios.items())]
        if self.improvement:
            pairs = [
                [f"{row['better']}, {row['than']}", f"{100 * row['probability']:.0f} %"]
                for row in self.improvement
            ]
            dots = [dot(row["probability"], (row["low"], row["high"]), ours=True) for row in self.improvement]
            said = "How likely a training of the first reaches more than one of the second; 50 % is chance"
            table = Table(said, ("pair", "probability"), pairs, dots=dots)
            sections.append(Section("How certain that is", table=table))
        subject = f"{title}: trainings, judged on runs that they never saw"
        finding = Finding(subject, answer, lead, cautions, sections=sections)
        return Page([finding], NOTES.splitlines(), {"Make this page again:": [again]})

    def _has_optimum(self, scenario: str) -> bool:
        return any(row["scenario"] == scenario and row["kind"] == OPTIMUM for row in self.runs)

    def _best_rule(self, scenario: str) -> dict[str, Any] | None:
        rules = [row for row in self.runs if row["scenario"] == scenario and row["kind"] == RULE]
        return max(rules, key=lambda row: float(row["score"]), default=None)

    def _scenario(self, scenario: str, rows: Rows) -> Section:
        """Return the scores in a scenario, and how they were reached."""
        rows = sorted(rows, key=lambda row: -row["score"])
        rule = self._best_rule(scenario)
        names = [row["algorithm"] for row in rows]
        if scenario == ALL:
            lines = _lines(self.profiles, names, "threshold", "share")
            curves = Curves("profiles", "Share of the trainings that reach more than what is below.", lines)
        else:
            own = _bands([row for row in self.curves if row["scenario"] == scenario])
            lines = _lines(own, names, "episodes", "earned")
            curves = Curves(f"learning_{scenario}", "What the agents earned, by practice runs so far.", lines)
        cells = [[row["algorithm"], _percent(row), str(row["runs"])] for row in rows]
        dots = [dot(row["score"], (row["low"], row["high"]), ours=row is rows[0]) for row in rows]
        if rule is not None:
            cells.append([f"{rule['algorithm']}, the best rule", f"{100 * rule['score']:.1f}", "none"])
            dots.append(dot(rule["score"], ours=False))
        headings = ("who decides", "score [95 %]", "trainings")
        table = Table("Reached of what is possible, in %", headings, cells, names[0], dots=dots)
        where = "Together" if scenario == ALL else scenario
        return Section(
            f"{where}: {names[0]} reaches {cells[0][1].split()[0]} %", (), curves if lines else None, table
        )


def _lines(rows: Rows, names: Sequence[str], x: str, y: str) -> list[Line]:
    """Return a curve with its interval for each of the first algorithms that have one."""
    known = _by("algorithm", rows)
    columns = {
        name: [[row[column] for row in known[name]] for column in (x, y, "low", "high")]
        for name in names
        if name in known
    }
    lines = [Line(name, b, a, (low, high)) for name, (a, b, low, high) in columns.items() if a[0] < a[-1]]
    return lines[: len(KINDS)]


def _percent(row: Mapping[str, Any]) -> str:
    """Return a score, of several runs with its interval."""
    interval = f" [{100 * row['low']:.0f}, {100 * row['high']:.0f}]" if row["runs"] > 1 else ""
    return f"{100 * row['score']:.1f}{interval}"


def _by(name: str, rows: Rows) -> dict[Any, Rows]:
    """Return rows by what they have in a column, in the order in which that comes up."""
    found: dict[Any, Rows] = {}
    for row in rows:
        found.setdefault(row[name], []).append(row)
    return found


# From files to rows

Scale = tuple[float, float]  # what random actions earn, and the optimum or the best rule


def _scale(rules: Mapping[str, Any], reached: Sequence[float]) -> Scale:
    by_rule = {row["name"]: earned(row["measures"]) for row in rules["rows"]}
    random = by_rule["random"]
    best = max(by_rule.values())
    if rules["optimum"] is not None:
        return random, rules["optimum"]
    return random, best if best > random else max([best, *reached])


def _rows(run: Run, result: Mapping[str, Any], scale: Scale) -> Iterator[dict[str, Any]]:
    """Yield what a run adds to the table of runs."""

    def row(algorithm: str, kind: str, measures: Mapping[str, float], **more: Any) -> dict[str, Any]:
        score = (earned(measures) - scale[0]) / ((scale[1] - scale[0]) or 1.0)
        begin = {"scenario": run.scenario, "algorithm": algorithm, "kind": kind, "seed": run.seed}
        return {**begin, "score": score, **more, **measures}

    if run.algorithm != RULES:
        more = {name: value for name, value in result.items() if name != "measures"}
        yield row(run.algorithm, TRAINED, result["measures"], **more)
        return
    for rule in result["rows"]:
        yield row(rule["name"], RULE, rule["measures"])
    if result["optimum"] is not None:
        yield row(OPTIMUM, OPTIMUM, {"efficiency": result["optimum"]})


def _curve(run: Run) -> Iterator[dict[str, Any]]:
    """Yield a run's evaluations while it was trained."""
    for evaluation in json.loads((run.path / METRICS).read_text(encoding="utf-8"))["evaluations"]:
        del evaluation["score"]  # which means something else here
        yield {"scenario": run.scenario, "algorithm": run.algorithm, "seed": run.seed, **evaluation}


# From rows to statistics


def _together(trained: Rows) -> dict[str, np.ndarray]:
    """Return the scores (runs, scenarios) of each algorithm, over the scenarios that all of them played.

    A seed that is not over in one of these is left out of all; without any left, there is nothing to return.
    """
    played = {name: _by("scenario", own) for name, own in _by("algorithm", trained).items()}
    shared = [one for one in _by("scenario", trained) if all(one in own for own in played.values())]
    found = {}
    for name, own in played.items():
        scores = [{row["seed"]: row["score"] for row in own[scenario]} for scenario in shared]
        seeds = [seed for seed in (scores or [{}])[0] if all(seed in column for column in scores)]
        found[name] = np.array([[column[seed] for column in scores] for seed in seeds])
    return found if all(scores.size for scores in found.values()) else {}


def _summary(trained: Rows, together: Mapping[str, np.ndarray], rng: np.random.Generator) -> Rows:
    """Return interquartile means, by scenario and over those that are shared."""
    groups = [
        (scenario, algorithm, np.array([row["score"] for row in runs]))
        for scenario, own in _by("scenario", trained).items()
        for algorithm, runs in _by("algorithm", own).items()
    ]
    if len(_by("scenario", trained)) > 1:
        groups += [(ALL, algorithm, scores) for algorithm, scores in together.items()]
    return [
        {
            "scenario": scenario,
            "algorithm": algorithm,
            "runs": scores.size,
            **_interval("score", stratified_bootstrap_interval(scores, rng)),
        }
        for scenario, algorithm, scores in groups
    ]


def _profiles(together: Mapping[str, np.ndarray], rng: np.random.Generator) -> Rows:
    """Return for thresholds up to the optimum the share of runs that score more."""
    lowest = min((float(scores.min()) for scores in together.values()), default=0.0)
    thresholds = np.linspace(min(0.0, max(lowest, LOWEST)), 1.0, THRESHOLDS).tolist()
    return [
        {"algorithm": name, "threshold": threshold, **_interval("share", share)}
        for name, scores in together.items()
        for threshold, share in zip(thresholds, performance_profile(scores, thresholds, rng), strict=True)
    ]


def _improvement(together: Mapping[str, np.ndarray], rng: np.random.Generator) -> Rows:
    """Return for each pair, the better one first, how likely a run of it scores more."""
    ranked = sorted(together, key=lambda name: -float(interquartile_mean(together[name].ravel(), axis=0)))
    return [
        {
            "better": first,
            "than": second,
            **_interval("probability", probability_of_improvement(together[first], together[second], rng)),
        }
        for first, second in combinations(ranked, 2)
    ]


def _bands(curves: Rows) -> Rows:
    """Return interquartile means over seeds, at points that all runs of an algorithm reached."""
    rows = []
    rng = np.random.default_rng(0)
    for algorithm, own in _by("algorithm", curves).items():
        runs = [
            [[row["episodes"] for row in run], [earned(row) for row in run]]
            for run in _by("seed", own).values()
        ]
        points = np.linspace(max(run[0][0] for run in runs), min(run[0][-1] for run in runs), POINTS)
        reached = np.array([np.interp(points, steps, values) for steps, values in runs])  # (runs, POINTS)
        rows += [
            {
                "algorithm": algorithm,
                "episodes": point,
                **_interval("earned", stratified_bootstrap_interval(column, rng)),
            }
            for point, column in zip(points.tolist(), reached.T, strict=True)
        ]
    return rows


def _interval(name: str, interval: Interval) -> dict[str, float]:
    return {name: interval.estimate, "low": interval.low, "high": interval.high}
