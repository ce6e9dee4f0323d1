"""Benchmark results as a terminal table, CSV files and an HTML report.

A run's **score** is its result on the test episodes, normalised to make scenarios comparable. Random
actions score 0. A score of 1 is defined by the first of these that applies:

1. The optimum, if it is known.
2. The best heuristic rule, if it beats random actions.
3. The best training run.

::

    DIR/runs.csv           a row per run, rule and optimum, with all metrics
    DIR/curves.csv         a row per evaluation during training
    DIR/scores.csv         interquartile means with 95 % intervals, by scenario and over all
    DIR/profiles.csv       share of runs that score more than a threshold
    DIR/improvement.csv    probability that a run of one algorithm beats a run of another
    DIR/report.html        the same results as a page
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from rich.table import Table as ScreenTable

from camac_dra.reporting.page import (
    KINDS,
    Curves,
    Finding,
    Line,
    Page,
    PageSection,
    PageTable,
    make_dot_entry,
)
from camac_dra.reporting.progress import make_result_table
from camac_dra.reporting.statistics import (
    Interval,
    interquartile_mean,
    performance_profile,
    probability_of_improvement,
    stratified_bootstrap_interval,
)
from camac_dra.tables.file_handler import FileHandler
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.persistence.run_directory import METRICS, REPORT
from camac_dra.training.studies.benchmark import RULES, Run, earned, scored
from camac_dra.utils.errors import OutputError

Rows = list[dict[str, Any]]  # of a table

# The kinds of rows in runs.csv
TRAINED = "trained"
RULE = "rule"
OPTIMUM = "optimum"

ALL = "all"  # the aggregate over scenarios
UNDECIDED = "Undecided."
THRESHOLDS = 41  # per performance profile
POINTS = 25  # per learning curve
MIN_THRESHOLD = -1.0  # lowest score that a performance profile shows
MIN_RUNS = 3  # seeds per algorithm; with fewer, the bootstrap cannot tell a difference from chance
NOTES = (
    "Scores on test episodes, from 0 % (random actions) to 100 % (the optimum). Scores are interquartile "
    "means over runs with 95 % stratified bootstrap intervals (Agarwal et al. 2021). If no optimum is known, "
    "100 % is the best baseline. If, in addition, none beats random actions, 100 % is the best run.\n"
    "The label 'all' covers the scenarios that every algorithm ran on."
)


@dataclass(frozen=True)
class BenchmarkResults:
    """The results of a benchmark, as several tables that are each stored as a list of rows."""

    runs: Rows
    curves: Rows
    scores: Rows
    profiles: Rows
    improvement: Rows
    caveats: Sequence[str] = ()  # on the scenarios' test data
    verdict: Sequence[str] = ()  # a headline and its reason; empty for a single algorithm without failures

    @classmethod
    def of(cls, runs: Sequence[Run]) -> BenchmarkResults:
        """Load and aggregate the results of the finished runs.

        Raises:
            OutputError: no scenario has both a finished training run and finished baselines.
        """
        finished = [(run, result) for run in runs if (result := run.result()) is not None]
        reached: dict[str, list[float]] = {}  # training results by scenario
        for run, result in finished:
            if run.algorithm != RULES:
                reached.setdefault(run.scenario, []).append(earned(result["measures"]))
        scales = {
            run.scenario: _score_scale(result, reached.get(run.scenario, ()))
            for run, result in finished
            if run.algorithm == RULES
        }
        finished = [(run, result) for run, result in finished if run.scenario in scales]
        table = [row for run, result in finished for row in _result_rows(run, result, scales[run.scenario])]
        trained = [row for row in table if row["kind"] == TRAINED]
        if not trained:
            raise OutputError(
                "there are no benchmark results to report. A report needs at least one scenario for which "
                "both a training run and the baselines have finished"
            )
        curves = [row for run, _ in finished if run.algorithm != RULES for row in _curve_rows(run)]
        shared_scores = _shared_scores(trained)
        rng = np.random.default_rng(0)
        scores = _aggregate_scores(trained, shared_scores, rng)
        profiles = _performance_profiles(shared_scores, rng)
        improvement = _improvement_probabilities(shared_scores, rng)
        caveats = [
            text for run, _ in finished if run.algorithm == RULES for text in _data_caveats(run, table)
        ]
        verdict = _verdict([run.name for run in runs if run.result() is None], shared_scores, improvement)
        return cls(table, curves, scores, profiles, improvement, caveats, verdict)

    def write(self, folder: Path, again: str) -> None:
        """Write the CSV tables and the HTML report to ``folder``.

        ``again`` is the command that a reader of the report can run to reproduce the results.

        Raises:
            OutputError: the folder cannot be written.
        """
        for name in ("runs", "curves", "scores", "profiles", "improvement"):
            if rows := getattr(self, name):  # a single algorithm has no pairs
                FileHandler.save(pd.DataFrame(rows).convert_dtypes(), folder / f"{name}.csv")
        self._page(folder.name, again).write(folder / REPORT)

    @property
    def algorithms(self) -> list[str]:
        """The names of the algorithms, in the order in which they first appear in ``scores``."""
        return list(_group_by("algorithm", self.scores))

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the score table's column headings and one row of cells per scenario."""
        rows = []
        for scenario, group in _group_by("scenario", self.scores).items():
            shown = {row["algorithm"]: _format_score(row) for row in group}
            best = self._best_rule(scenario)
            rule = "" if best is None else f"{100 * best['score']:.1f} {best['algorithm']}"
            rows.append([scenario, *(shown.get(name, "-") for name in self.algorithms), rule])
        return ["scenario", *self.algorithms, "best baseline"], rows

    def table(self) -> ScreenTable:
        """Return the scores as a terminal table."""
        return make_result_table(*self.cells(), ALL)

    # The page

    def _page(self, title: str, again: str) -> Page:
        scenarios = _group_by("scenario", self.scores)
        last = self.scores[-1]
        answer, lead = self.verdict or (f"{last['algorithm']} reaches {100 * last['score']:.0f} %.", "")
        cautions = list(self.caveats)
        for scenario, group in scenarios.items():
            rule = self._best_rule(scenario)
            trained = max(100 * row["score"] for row in group)
            if rule is not None and not self._has_optimum(scenario):
                top = "baseline" if rule["score"] > 0.0 else "training run"
                cautions.append(f"{scenario}: no optimum is known, so 100 % is the best {top}.")
            if rule is not None and 100 * rule["score"] >= trained:
                rule_result = f"the baseline {rule['algorithm']} reaches {100 * rule['score']:.1f} %"
                cautions.append(f"{scenario}: {rule_result}, while trained agents reach {trained:.1f} %.")
        sections = [self._scenario_section(name, rows) for name, rows in reversed(scenarios.items())]
        if self.improvement and answer != UNDECIDED:
            pairs = [
                [f"{row['better']}, {row['than']}", f"{100 * row['probability']:.0f} %"]
                for row in self.improvement
            ]
            dots = [
                make_dot_entry(row["probability"], (row["low"], row["high"]), is_main_series=True)
                for row in self.improvement
            ]
            caption = "Probability that a run of the first algorithm beats a run of the second; 50 % is a tie"
            table = PageTable(caption, ("pair", "probability"), pairs, dots=dots)
            sections.append(PageSection("How certain the ranking is", table=table))
        subject = f"{title}: training runs, evaluated on test episodes"
        finding = Finding(subject, [answer], lead, cautions, sections=sections)
        return Page([finding], NOTES.splitlines(), {"To reproduce this page:": [again]})

    def _has_optimum(self, scenario: str) -> bool:
        return any(row["scenario"] == scenario and row["kind"] == OPTIMUM for row in self.runs)

    def _best_rule(self, scenario: str) -> dict[str, Any] | None:
        rules = [row for row in self.runs if row["scenario"] == scenario and row["kind"] == RULE]
        return max(rules, key=lambda row: float(row["score"]), default=None)

    def _scenario_section(self, scenario: str, rows: Rows) -> PageSection:
        """Return a scenario's section: its scores and learning curves."""
        rows = sorted(rows, key=lambda row: -row["score"])
        rule = self._best_rule(scenario)
        names = [row["algorithm"] for row in rows]
        if scenario == ALL:
            lines = _chart_lines(self.profiles, names, "threshold", "share")
            curves = Curves("profiles", "Share of runs that exceed each score on the x-axis.", lines)
        else:
            group = _curve_bands([row for row in self.curves if row["scenario"] == scenario])
            lines = _chart_lines(group, names, "episodes", "earned")
            curves = Curves(
                f"learning_{scenario}",
                "Validation score by number of training episodes; higher is better.",
                lines,
            )
        cells = [[row["algorithm"], _format_score(row), str(row["runs"])] for row in rows]
        dots = [make_dot_entry(row["score"], _ends(row), is_main_series=row is rows[0]) for row in rows]
        if rule is not None:
            cells.append([f"{rule['algorithm']}, the best baseline", f"{100 * rule['score']:.1f}", "none"])
            dots.append(make_dot_entry(rule["score"], is_main_series=False))
        headings = ("policy", "score [95 %]", "runs")
        table = PageTable("Normalised score, in %", headings, cells, names[0], dots=dots)
        where = "Overall" if scenario == ALL else scenario
        return PageSection(
            f"{where}: {names[0]} reaches {cells[0][1].split()[0]} %", (), curves if lines else None, table
        )


def _chart_lines(rows: Rows, names: Sequence[str], x: str, y: str) -> list[Line]:
    """Return a line of the columns ``x`` and ``y``, with its band, for at most ``len(KINDS)`` algorithms."""
    by_name = _group_by("algorithm", rows)
    columns = {
        name: [[row[column] for row in by_name[name]] for column in (x, y, "low", "high")]
        for name in names
        if name in by_name
    }
    lines = [
        Line(name, b, a, None if None in low else (low, high))
        for name, (a, b, low, high) in columns.items()
        if a[0] < a[-1]
    ]
    return lines[: len(KINDS)]


def _ends(row: Mapping[str, Any]) -> tuple[float, ...]:
    return () if row["low"] is None else (row["low"], row["high"])


def _format_score(row: Mapping[str, Any]) -> str:
    """Format a score as a percentage, adding its confidence interval if it is based on several seeds."""
    interval = f" [{100 * row['low']:.0f}, {100 * row['high']:.0f}]" if _ends(row) else ""
    return f"{100 * row['score']:.1f}{interval}"


def _group_by(name: str, rows: Rows) -> dict[Any, Rows]:
    """Group rows by the value in column ``name``, in order of first appearance."""
    groups: dict[Any, Rows] = {}
    for row in rows:
        groups.setdefault(row[name], []).append(row)
    return groups


# From files to rows

Scale = tuple[float, float]  # the results that map to scores 0 and 1


def _score_scale(rules: Mapping[str, Any], reached: Sequence[float]) -> Scale:
    by_rule = {row["name"]: earned(row["measures"]) for row in rules["rows"]}
    random = by_rule["random"]
    best = max(by_rule.values())
    if rules["optimum"] is not None:
        return random, rules["optimum"]
    return random, best if best > random else max([best, *reached])


def _result_rows(run: Run, result: Mapping[str, Any], scale: Scale) -> Iterator[dict[str, Any]]:
    """Yield the rows that one benchmark run contributes to the table ``runs.csv``."""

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


def _data_caveats(run: Run, table: Rows) -> list[str]:
    """Return the sentences on the scenario's test data that are trained on, replayed, left out or cut off."""
    caveats = list(task_for(run.config).audit().caveats(trained=True))
    results = [row for row in table if row["scenario"] == run.scenario and row["kind"] != OPTIMUM]
    if warning := task_for(run.config.held_out(), probe=False).describe_cut_off(results, "evaluations"):
        caveats.append(warning)
    return [f"{run.scenario}: {caveat}" for caveat in caveats]


def _curve_rows(run: Run) -> Iterator[dict[str, Any]]:
    """Yield the evaluations that a run recorded during training."""
    task = task_for(run.config.for_validation(), probe=False)
    for evaluation in json.loads((run.path / METRICS).read_text(encoding="utf-8"))["evaluations"]:
        del evaluation["score"]  # in a benchmark, "score" is the normalised result
        yield {
            "scenario": run.scenario,
            "algorithm": run.algorithm,
            "seed": run.seed,
            **scored(evaluation, task),
        }


# From rows to statistics


def _shared_scores(trained: Rows) -> dict[str, np.ndarray]:
    """Return each algorithm's scores (seeds, scenarios) on the scenarios that all algorithms ran on.

    Only seeds that finished all of them count. If an algorithm has none, the result is empty.
    """
    by_algorithm = {
        name: _group_by("scenario", group) for name, group in _group_by("algorithm", trained).items()
    }
    shared = [
        scenario
        for scenario in _group_by("scenario", trained)
        if all(scenario in group for group in by_algorithm.values())
    ]
    matrices = {}
    for name, group in by_algorithm.items():
        scores = [{row["seed"]: row["score"] for row in group[scenario]} for scenario in shared]
        seeds = [seed for seed in (scores or [{}])[0] if all(seed in column for column in scores)]
        matrices[name] = np.array([[column[seed] for column in scores] for seed in seeds])
    return matrices if all(scores.size for scores in matrices.values()) else {}


def _verdict(failed: Sequence[str], scores: Mapping[str, np.ndarray], improvement: Rows) -> Sequence[str]:
    """Return a headline that names the best algorithm only if the runs support that, and its reason."""
    if failed:
        return UNDECIDED, f"Leaving out failed runs may flatter an algorithm: {', '.join(failed)}."
    if not improvement:
        return ()
    if min(map(len, scores.values())) < MIN_RUNS:
        return UNDECIDED, f"A comparison needs --seeds {MIN_RUNS} or more."
    first, second = improvement[0]["better"], improvement[0]["than"]
    chance, low, high = (100 * improvement[0][name] for name in ("probability", "low", "high"))
    return (
        f"{first} learns best." if low > 50 else f"{first} and {second}: too close to call.",
        f"A run of {first} beats a run of {second} in {chance:.0f} of 100 cases (95 % confidence interval: "
        f"{low:.0f} to {high:.0f}).",
    )


def _aggregate_scores(
    trained: Rows, shared_scores: Mapping[str, np.ndarray], rng: np.random.Generator
) -> Rows:
    """Return each algorithm's interquartile mean score per scenario, and over the scenarios that all ran."""
    groups = [
        (scenario, algorithm, np.array([row["score"] for row in runs]))
        for scenario, group in _group_by("scenario", trained).items()
        for algorithm, runs in _group_by("algorithm", group).items()
    ]
    if len(_group_by("scenario", trained)) > 1:
        groups += [(ALL, algorithm, scores) for algorithm, scores in shared_scores.items()]
    return [
        {
            "scenario": scenario,
            "algorithm": algorithm,
            "runs": scores.size,
            **_interval("score", stratified_bootstrap_interval(scores, rng), len(scores)),
        }
        for scenario, algorithm, scores in groups
    ]


def _performance_profiles(shared_scores: Mapping[str, np.ndarray], rng: np.random.Generator) -> Rows:
    """Return each algorithm's share of runs above each threshold, up to the optimum's score of 1."""
    lowest = min((float(scores.min()) for scores in shared_scores.values()), default=0.0)
    thresholds = np.linspace(min(0.0, max(lowest, MIN_THRESHOLD)), 1.0, THRESHOLDS).tolist()
    return [
        {"algorithm": name, "threshold": threshold, **_interval("share", share, len(scores))}
        for name, scores in shared_scores.items()
        for threshold, share in zip(thresholds, performance_profile(scores, thresholds, rng), strict=True)
    ]


def _improvement_probabilities(shared_scores: Mapping[str, np.ndarray], rng: np.random.Generator) -> Rows:
    """For each pair of algorithms, better first, return the probability that its run beats the other's."""
    ranked = sorted(
        shared_scores, key=lambda name: -float(interquartile_mean(shared_scores[name].ravel(), axis=0))
    )
    return [
        {
            "better": first,
            "than": second,
            **_interval(
                "probability",
                probability_of_improvement(shared_scores[first], shared_scores[second], rng),
                min(len(shared_scores[first]), len(shared_scores[second])),
            ),
        }
        for first, second in combinations(ranked, 2)
    ]


def _curve_bands(curves: Rows) -> Rows:
    """Return each algorithm's interquartile mean over seeds, with its band, where every seed has data."""
    rows = []
    rng = np.random.default_rng(0)
    for algorithm, group in _group_by("algorithm", curves).items():
        runs = [
            [[row["episodes"] for row in run], [earned(row) for row in run]]
            for run in _group_by("seed", group).values()
        ]
        points = np.linspace(max(run[0][0] for run in runs), min(run[0][-1] for run in runs), POINTS)
        reached = np.array([np.interp(points, steps, values) for steps, values in runs])  # (runs, POINTS)
        rows += [
            {
                "algorithm": algorithm,
                "episodes": point,
                **_interval("earned", stratified_bootstrap_interval(column, rng), len(runs)),
            }
            for point, column in zip(points.tolist(), reached.T, strict=True)
        ]
    return rows


def _interval(name: str, interval: Interval, seeds: int) -> dict[str, float | None]:
    low, high = (interval.low, interval.high) if seeds > 1 else (None, None)
    return {name: interval.estimate, "low": low, "high": high}
