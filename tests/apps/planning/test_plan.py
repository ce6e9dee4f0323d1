"""The ``plan`` command: results for demand tables, and messages for invalid input."""

import json
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning import make_plan
from camac_dra.run import main
from camac_dra.utils.errors import TraceError

HOURS = [f"2024-03-{1 + hour // 24:02d} {hour % 24:02d}:00" for hour in range(24 * 14)]
DAY = HOURS[:24]


def table(folder: Path, demand: dict[str, list[float]], hours: Sequence[str] = DAY) -> str:
    """Write an hourly demand table that repeats each team's pattern, and return its path."""
    rows = [
        f"{hour},{team},{day[n % len(day)]}" for n, hour in enumerate(hours) for team, day in demand.items()
    ]
    path = folder / "demand.csv"
    path.write_text("\n".join(["time,team,gpus", *rows]) + "\n")
    return str(path)


@pytest.fixture
def alternating_demand(tmp_path: Path) -> str:
    """Return the path of a table in which two teams request 8 GPUs in alternate hours."""
    return table(tmp_path, {"maps": [8.0, 0.0], "search": [0.0, 8.0]})


def quotas(folder: Path, **units: float) -> str:
    path = folder / "quotas.csv"
    path.write_text("\n".join(["team,gpus", *(f"{team},{count}" for team, count in units.items())]) + "\n")
    return str(path)


def test_bundled_example_gives_the_expected_plan(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["plan", "gpu_teams", "--cost", "2", "--json", "figures.json"]) == 0
    output = " ".join(capsys.readouterr().out.split())
    assert "You have 856 gpus. 720 are enough in one pool" in output
    assert "That saves 2.4 million a year" in output
    result = json.loads((tmp_path / "figures.json").read_text())["resources"]["gpus"]
    assert (result["today"], result["enough"], round(result["wanted"])) == (856.0, 720.0, 589)
    needed = {name: round(units) for name, units in result["needed"].items()}
    assert needed["fixed_quotas"] == pytest.approx(781, abs=2)
    assert needed["quotas_lent"] == pytest.approx(626, abs=2)
    assert needed["least_slack"] == pytest.approx(625, abs=2)
    page = (tmp_path / "runs" / "plan_gpu_teams" / "report.html").read_text()
    assert "720 are enough" in page
    assert not re.search(r"<script|(src|href)=.?[^#\"]", page)


def test_pooling_halves_the_capacity_for_alternating_peaks(alternating_demand: str, tmp_path: Path) -> None:
    plan = make_plan(alternating_demand, quotas=quotas(tmp_path, maps=8, search=8), cost=1.0)
    result = plan.to_dict()["resources"]["gpus"]
    assert (result["today"], result["wanted"], result["enough"]) == (16.0, 8.0, 8.0)
    assert result["needed"]["fixed_quotas"] == pytest.approx(0.99 * 16.0, rel=0.01)
    assert result["needed"]["quotas_lent"] == pytest.approx(0.99 * 8.0, rel=0.01)
    assert result["saved_a_year"] == 8.0 * 24 * 365
    assert result["with_more_work"] == {"percent": 10.0, "enough": 9.0}
    assert "You have more than enough: 8 of 16 gpus are never used." in plan.text()


def test_longer_deadlines_reduce_the_required_capacity(tmp_path: Path) -> None:
    path = table(tmp_path, {"a": [8.0, 0.0], "b": [4.0, 0.0]})
    enough = {}
    for patience in ("1h", "2h", "a=2h,1h", "a=2,b=1"):
        plan = make_plan(path, patience=patience, quotas=quotas(tmp_path, a=4, b=2))
        enough[patience] = plan.to_dict()["resources"]["gpus"]["needed"]["least_slack"]
    assert enough["1h"] == pytest.approx(0.99 * 12.0, rel=0.01)
    assert enough["2h"] == pytest.approx(0.99 * 6.0, rel=0.01)
    assert enough["a=2h,1h"] == enough["a=2,b=1"] == pytest.approx(6.0, rel=0.02)


def test_report_shows_learned_bids_only_if_some_work_is_worth_more_than_other_work(tmp_path: Path) -> None:
    path = table(tmp_path, {"a": [8.0, 0.0], "b": [4.0, 5.0]})
    plan = make_plan(path, patience="1h", worth="a=1,b=3", quotas=quotas(tmp_path, a=8, b=5))
    result = plan.to_dict()["resources"]["gpus"]["worth_in_time_if_short"]["share"]
    assert result["learned"] >= max(result["worth_first"], result["least_slack"]) - 0.01
    assert f"{100 * result['learned']:.1f} % with learned bids" in " ".join(plan.text().split())
    assert "learned bids" not in make_plan(path).text()


def test_cost_optimal_capacity_allows_late_work_when_lateness_is_cheap(tmp_path: Path) -> None:
    """One team requests 2 units most of the time, and 10 every fourth hour."""
    path = table(tmp_path, {"maps": [2.0, 2.0, 2.0, 10.0]})
    units = quotas(tmp_path, maps=10)
    result = {}
    for late_cost in (2.0, 8.0):
        plan = make_plan(path, quotas=units, cost=1.0, late_cost=late_cost)
        result[late_cost] = plan.to_dict()["resources"]["gpus"]["cheapest"]
    # Each unit above 2 costs 1 per hour and is used in one hour out of four.
    assert result[2.0] == {
        "units": pytest.approx(2.0, abs=0.1),
        "late": pytest.approx(0.5, abs=0.01),
        "saved": pytest.approx((10.0 - 2.0 - 2.0 * 2.0) * 8760, rel=0.03),
    }
    assert result[8.0] == {
        "units": pytest.approx(10.0),
        "late": pytest.approx(0.0),
        "saved": pytest.approx(0.0),
    }


def test_one_team_can_have_several_kinds_of_work_with_different_deadlines(tmp_path: Path) -> None:
    rows = [
        f"{hour},maps,{kind},{4 * (n % 2 == 0)}" for n, hour in enumerate(DAY) for kind in ("big", "small")
    ]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,jobs,gpus", *rows]))
    options = {"quotas": quotas(tmp_path, maps=8), "patience": "big=2h,small=1h"}
    work = make_plan(str(path), columns={"kind": "jobs"}, **options).case.work["gpus"]
    assert (work.patience.tolist(), work.team.tolist(), work.quotas.tolist()) == ([2, 1], [0, 0], [8.0])


def test_quotas_may_be_a_column_of_the_table(tmp_path: Path) -> None:
    rows = [
        f"{hour},{team},{1 + n % 3},{quota}"
        for n, hour in enumerate(DAY)
        for team, quota in (("a", 5), ("b", 7))
    ]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,gpus,has", *rows]))
    case = make_plan(str(path), quotas="has").case
    assert list(case.work) == ["gpus"]
    assert case.work["gpus"].quotas.tolist() == [5.0, 7.0]
    assert not case.quotas_guessed


@pytest.mark.parametrize("name", ["has", "GPUs", "units"])
def test_quota_column_is_not_mistaken_for_the_demand(tmp_path: Path, name: str) -> None:
    """The quota column is never read as the demand, regardless of its name."""
    rows = [f"{hour},{team},{has}" for hour in DAY for team, has in (("a", 2), ("b", 3))]
    (tmp_path / "demand.csv").write_text("\n".join([f"time,team,{name}", *rows]))
    (work,) = make_plan(str(tmp_path / "demand.csv"), quotas=name).case.work.values()
    assert work.quotas.tolist() == [2.0, 3.0]
    assert (work.amounts == 1.0).all()


def test_quota_is_counted_once_even_if_every_row_of_the_demand_table_repeats_it(tmp_path: Path) -> None:
    """Each request repeats its team's quota, and several requests arrive per hour."""
    quota = "quota per hour"
    rng = np.random.default_rng(0)
    moments = pd.to_datetime(np.sort(rng.uniform(1.71e9, 1.71e9 + 14 * 86_400, 5000)), unit="s").floor("s")
    table = pd.DataFrame({"time": moments, "team": rng.choice(["a", "b"], 5000), "tokens": 3, quota: 90})
    table.loc[table["team"] == "b", quota] = 70
    table.to_csv(tmp_path / "demand.csv", index=False)
    case = make_plan(str(tmp_path / "demand.csv"), quotas=quota).case
    assert {name: work.quotas.tolist() for name, work in case.work.items()} == {"tokens": [90.0, 70.0]}


@pytest.mark.slow
@pytest.mark.parametrize("rows", ["with 0", "missing"])
def test_idle_night_hours_are_not_treated_as_gaps(tmp_path: Path, rows: str) -> None:
    """A daytime hour without rows, however, is a gap."""
    demanded = [0 if n % 24 in (3, 4) else 1 + n % 5 for n in range(len(HOURS))]
    lines = [
        f"{hour},{amount}" for hour, amount in zip(HOURS, demanded, strict=True) if amount or rows == "with 0"
    ]
    lines.remove(f"{HOURS[60]},{demanded[60]}")
    (tmp_path / "demand.csv").write_text("\n".join(["time,gpus", *lines]))
    work = make_plan(str(tmp_path / "demand.csv")).case.work
    assert len(next(iter(work.values())).amounts) == len(HOURS) - 1


def test_quota_column_must_cover_every_team(tmp_path: Path) -> None:
    rows = [
        f"{hour},{team},{1 + n % 3},{has}"
        for n, hour in enumerate(DAY)
        for team, has in (("a", ""), ("b", 7))
    ]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,gpus,has", *rows]))
    with pytest.raises(TraceError, match=r"--quotas: the column has no quota for team 'a'"):
        make_plan(str(path), quotas="has")


def test_quotas_are_read_from_the_column_named_after_the_resource(
    alternating_demand: str, tmp_path: Path
) -> None:
    path = tmp_path / "quotas.csv"
    path.write_text("team,priority,gpus\nmaps,1,8\nsearch,2,6\n")
    assert make_plan(alternating_demand, quotas=str(path)).answers[0].work.today == 14.0


@pytest.mark.slow
def test_plan_includes_resources_that_have_demand_in_only_some_weeks(tmp_path: Path) -> None:
    rows = [f"{hour},{team},A100,{2 + n % 3}" for n, hour in enumerate(HOURS) for team in "ab"]
    rows += [f"{hour},{team},old,{1 + n % 2}" for n, hour in enumerate(HOURS[:150]) for team in "ab"]
    rows += [f"{hour},{team},new,{1 + n % 2}" for n, hour in enumerate(HOURS[250:]) for team in "ab"]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,resource,amount", *rows]))
    plan = make_plan(str(path), worth="a=1,b=2", patience="2h")
    assert {name: resource["enough"] for name, resource in plan.to_dict()["resources"].items()}.keys() == {
        "A100",
        "old",
        "new",
    }
    assert "If you had only 0," not in plan.text()
    with_some = make_plan(str(path)).answers
    assert all(resource.trend < 1.0 for resource in with_some)


def test_monthly_data_does_not_trigger_the_warning_about_a_short_period(tmp_path: Path) -> None:
    months = [f"{2020 + month // 12}-{1 + month % 12:02d}-01,{month % 5},{month % 3}" for month in range(36)]
    (tmp_path / "demand.csv").write_text("\n".join(["month,maps,search", *months]))
    assert "a week and a half" not in make_plan(str(tmp_path / "demand.csv")).text()


def test_each_resource_gets_its_own_result(tmp_path: Path) -> None:
    rows = [
        f"{hour},{team},{gpu_type},{count}"
        for hour in DAY
        for team in "ab"
        for gpu_type, count in (("A100", 4), ("L4", 2))
    ]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,resource,amount", *rows]))
    for text in ("team,A100,L4\na,5,3\nb,5,4\n", "team,type,units\na,A100,5\na,L4,3\nb,A100,5\nb,L4,4\n"):
        (tmp_path / "quotas.csv").write_text(text)
        result = make_plan(str(path), quotas=str(tmp_path / "quotas.csv")).to_dict()["resources"]
        assert {name: resource["today"] for name, resource in result.items()} == {"A100": 10.0, "L4": 7.0}
        assert {name: resource["enough"] for name, resource in result.items()} == {"A100": 8.0, "L4": 4.0}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["A100.80GB", "cores, fast", "a=b: c"])
def test_suggested_commands_run_with_special_characters_in_the_resource_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    lines = [f'{hour},{team},"{name}",4' for hour in DAY for team in "ab"]
    Path("demand.csv").write_text("\n".join(["time,team,resource,amount", *lines]))
    for command in make_plan("demand.csv").next_commands():
        _, _, module, *words = shlex.split(command)
        assert module == "camac_dra.run"
        assert (
            main([*words, *(["--steps", "2", "--log", "log", "--json", "f.json"] * ("deploy" in words))]) == 0
        )
    assert list(json.loads(Path("f.json").read_text())["granted"]) == [name]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("units", "options", "message"),
    [
        (
            {"maps": 8, "serach": 8},
            [],
            "has no row for team 'search'. Did you mean 'serach'.* needs a quota, even if it is 0",
        ),
        ({"maps": 8, "search": 8, "ads": 4}, [], "These teams have a quota but no demand: ads"),
        ({"maps": 8000, "search": 8000}, [], "add up to 16000 gpus, .* same unit as the demand"),
        ({"maps": 2, "search": 2}, [], "You have 4 gpus. You need 8 .* with 4 the queue keeps growing"),
        (
            {"maps": 8, "search": 8},
            ["--patience", "30min"],
            r"must be at least one step, got .*\. The smallest valid value is 1 or 1h",
        ),
        ({"maps": 8, "search": 8}, ["--patience", "soon"], "or a duration such as 30min, 12h or 2d"),
        ({"maps": 8, "search": 8}, ["--patience", "maps=1h"], "has no value for 'search'"),
        ({"maps": 8, "search": 8}, ["--patience", "map=1h,1h"], "Did you mean 'maps'"),
        (
            {"maps": 8, "search": 8},
            ["--in_time", "0"],
            "--in_time: must be a percentage above 1 and at most 100",
        ),
        ({"maps": 8, "search": 8}, ["--cost", "-1"], "--cost: must be 0 or more"),
        ({"maps": 8, "search": 8}, ["--late_cost", "2"], "--late_cost: requires --cost"),
        ({"maps": 8, "search": 8}, ["--cost", "1", "--late_cost", "-2"], "--late_cost: must be 0 or more"),
        ({"maps": 8, "search": 8}, ["--growth", "-100"], "--growth: must be above -100"),
        (
            {"maps": 8, "search": 8},
            ["--quotas", "has"],
            "--quotas .if not a file. must be one of .* got .has.",
        ),
    ],
)
def test_invalid_or_suspicious_input_produces_a_helpful_message(
    alternating_demand: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    units: dict[str, int],
    options: list[str],
    message: str,
) -> None:
    arguments = [
        "plan",
        alternating_demand,
        "--output",
        str(tmp_path / "plan"),
        "--quotas",
        quotas(tmp_path, **units),
        *options,
    ]
    main(arguments)
    output = capsys.readouterr()
    assert re.search(message, " ".join((output.out + output.err).split())), output
    assert "Traceback" not in output.err


def test_report_for_a_single_team_omits_pooling_from_its_headline(tmp_path: Path) -> None:
    report = make_plan(table(tmp_path, {"maps": [1.0, 3.0]}), quotas=quotas(tmp_path, maps=4)).text()
    assert "There is only one team" in report
    assert "pool" not in report.split("\n")[0]


def test_report_warns_if_demand_appears_to_be_capped_at_the_quota(tmp_path: Path) -> None:
    path = table(tmp_path, {"maps": [4.0, 4.0, 1.0], "search": [2.0]})
    plan = make_plan(path, quotas=quotas(tmp_path, maps=4, search=6))
    assert "seems to show usage rather than demand" in " ".join(plan.text().split())


def test_team_names_are_escaped_in_the_html_report(tmp_path: Path) -> None:
    path = table(tmp_path, {"<script>alert(1)</script>": [4.0, 2.0], "b&b": [1.0]})
    page = make_plan(path).write(str(tmp_path / "plan"), None, "again").read_text()
    assert "<script" not in page
    assert "&lt;script&gt;" in page


def test_documentation_example_runs(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (code,) = re.findall(r"```python\n(.*?)```", (root / "docs/apps/capacity.md").read_text(), re.DOTALL)
    exec(code, {})
    assert capsys.readouterr().out == re.findall(r"# (\S+)\n", code)[0] + "\n"


@pytest.mark.parametrize(
    ("last", "message"),
    [
        (8.0, "Demand grew by .* If that continues, you will need more"),
        (2.0, "Demand fell by .* you will need less"),
    ],
)
def test_demand_trend_is_reported(tmp_path: Path, last: float, message: str) -> None:
    rng = np.random.default_rng(0)
    demand = {
        team: (np.linspace(4.0, last, len(HOURS)) * rng.uniform(0.9, 1.1, len(HOURS))).tolist()
        for team in "ab"
    }
    text = " ".join(make_plan(table(tmp_path, demand, HOURS), growth=50.0).text().split())
    assert re.search(message, text)
    assert "In a year, with 50 % more work" in text
    assert "pass each team's current quota with --quotas" in text


def test_report_says_that_pooling_saves_nothing_if_the_teams_peak_together(tmp_path: Path) -> None:
    """Both teams peak at the same times."""
    path = table(tmp_path, {"a": [8.0, 2.0], "b": [8.0, 2.0]})
    plan = make_plan(path, quotas=quotas(tmp_path, a=8, b=8))
    assert plan.text().startswith("You have 16 gpus. You need them all")
    page = plan.write(str(tmp_path / "plan"), None, "again").read_text()
    assert "One pool needs almost as many gpus" in page


def test_unnamed_total_row_in_the_quotas_is_ignored(tmp_path: Path, alternating_demand: str) -> None:
    path = tmp_path / "quotas.csv"
    path.write_text("team,gpus\nmaps,8\nsearch,4\n,12\n")
    assert make_plan(alternating_demand, quotas=str(path)).answers[0].work.today == 12.0


def test_longer_deadlines_do_not_reduce_the_capacity_for_constant_demand(tmp_path: Path) -> None:
    path = table(tmp_path, {"a": [4.0], "b": [4.0]}, HOURS)
    assert [make_plan(path, patience=wait).answers[0].enough for wait in ("1h", "1d")] == [8.0, 8.0]


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("search,-4", "'search' must have a quota of at least 0, got -4"),
        ("search,n/a", "'search' has no quota. Enter 0 or more"),
    ],
)
def test_negative_or_missing_quotas_are_rejected(
    tmp_path: Path, alternating_demand: str, row: str, message: str
) -> None:
    (tmp_path / "quotas.csv").write_text(f"team,gpus\nmaps,8\n{row}\n")
    with pytest.raises(TraceError, match=message):
        make_plan(alternating_demand, quotas=str(tmp_path / "quotas.csv"))


def test_resource_name_selects_the_quota_column_among_several_numeric_columns(
    tmp_path: Path, alternating_demand: str
) -> None:
    path = tmp_path / "quotas.csv"
    path.write_text("team,floor,gpus\nmaps,1,8\nsearch,2,10\n")
    assert make_plan(alternating_demand, quotas=str(path)).answers[0].work.today == 18.0
    path.write_text("team,floor,units\nmaps,1,8\nsearch,2,10\n")
    with pytest.raises(TraceError, match=r"needs a column 'gpus' with each team's quota.*columns: floor"):
        make_plan(alternating_demand, quotas=str(path))


def test_report_names_the_team_that_would_wait_at_a_lower_capacity(tmp_path: Path) -> None:
    """A few bad hours at the end barely affect the average over all weeks."""
    demand = {"steady": [8.0] * len(HOURS), "rare": [0.1] * (len(HOURS) - 3) + [6.0] * 3}
    report = " ".join(make_plan(table(tmp_path, demand, HOURS)).text().split())
    assert re.search(r"With 12.5, rare would wait \d+ min on average in week 2 \(today: none\)", report), (
        report
    )


def test_report_names_the_week_in_which_a_lower_capacity_would_miss_deadlines(tmp_path: Path) -> None:
    """Late work is done in the next hour, but the second week has all the peaks."""
    day = [4.0, 0.0] * 12
    busy = day * 7 + [8.0, *day[1:]] * 7
    report = " ".join(make_plan(table(tmp_path, {"a": busy, "b": busy}, HOURS), in_time=95.0).text().split())
    assert re.search(r"With [\d.]+, only 9[\d.]+ % of the work would be on time in week 2", report)
