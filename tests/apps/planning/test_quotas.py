"""Reading quotas: a file is either interpreted correctly or rejected, and its rows are never summed."""

import random
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.quotas import Quotas, read_quotas
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError


@pytest.fixture(autouse=True)
def _in_scratch_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(
    text: str,
    teams: Sequence[str] = ("maps", "ads"),
    resources: Sequence[str] = ("gpus",),
    step: float = 86_400,
) -> Quotas:
    """Read quotas from a text in which | stands for a line break."""
    Path("quotas.csv").write_text(text.replace("|", "\n") + "\n", encoding="utf-8")
    amounts = np.full((2, len(teams), len(resources)), 10.0)
    return read_quotas("quotas.csv", Demand(["0", "1"], amounts, [*teams], [*resources], step), [*teams])


def first_resource(quotas: Quotas) -> dict[str, float]:
    return {team: float(units[0]) for team, units in quotas.units.items()}


@pytest.mark.parametrize(
    "text",
    [
        "team,gpus|maps,12|ads,8|TOTAL,20",
        "team,gpus|Cluster,20|maps,12|ads,8",
        "team,gpus|maps,12|Kokku,20|ads,8",
        "team,gpus|maps,12|ads,8|合计,20",
        "team,gpus|maps,12|Subtotal,12|ads,8|Subtotal,8|Grand total,20",
        "team,gpus|maps,12|ads,8|Products,20|Company,20",
        "team,parent,gpus|geo,,12|maps,geo,12|ads,,8",
        "team,gpus|Products,|maps,12|ads,8",
        "Team,CPUs,GPUs|Maps,96,12|ADS,64,8",
        "team,cpu quota,GPU quota,gpus used|maps,96,12,3|ads,64,8,2",
        "team,GPU,GPUs|maps,A100,12|ads,T4,8",
        "gpus,site,team|12,north,maps|8,south,ads",
        "id,team,gpu|1,maps,12|2,ads,8",
        *(f"team,{heading}|maps,12|ads,8" for heading in ("units", "Quota", "limit", "Kontingent", "A100")),
        "maps,12|ads,8",
        "team;cpus;gpus|maps;1,5;12,000|ads;2,5;8",
        "team,resource,quota|maps,cpu,96|maps,GPU,12|ads,gpus,8|ads,memory,64Gi|Total,gpu,20",
        "team,resource,used,limit|maps,gpu,3,12|ads,gpu,2,8",
        "team,gpus|maps,12|ads,8|Maps,12",
        "date,team,gpus|2024-01-01,maps,12|2024-02-01,maps,12|2024-02-01,ads,8|,Total,20",
        "team,quota|maps,12 GPUs|ads,8 gpu",
        "resource,maps,ads,Total|cpus,96,64,160|gpus,12,8,20",
        "maps,ads|12,8",
    ],
)
def test_equivalent_layouts_give_the_same_quotas(text: str) -> None:
    assert first_resource(read(text)) == {"maps": 12, "ads": 8}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("team,gpus|maps,12|ads,8|Total,24", r"'Total' \(line 4\).* it is 24 and the teams add up to 20"),
        ("team,gpus|maps,12|ads,8|Total,8", "the teams add up to 20"),
        ("team,gpus|Razem,24|maps,12|ads,8", "the teams add up to 20"),
        ("team,gpus|maps,12|ads,8|Used,15|Free,5", "'Used'"),
        ("team,cluster,gpus|maps,1,6|maps,2,6|ads,1,8", "is listed twice"),
        ("team,gpus|maps,12|,3|ads,8", "without a name"),
        ("team,gpus|maps,12|ads,8|MAPS,4", "line 4: 'maps' is listed twice.* 12 in line 2"),
        ("team,site,gpus|maps,north,6|maps,south,6|ads,north,8", "is listed twice"),
        ("date,team,gpus|2024-01-01,maps,6|2024-02-01,maps,12|2024-02-01,ads,8", "is listed twice"),
        ("resource,maps,ads,ads|gpus,12,8,4", "column 4: 'ads' is listed twice"),
        *(
            (f"team,{heading}|maps,12|ads,8", f"column 'gpus'.* numeric columns: {heading}")
            for heading in ("cpus", "gpu_memory", "gpu_hours", "percent", "gpus_used", "priority", "cost")
        ),
        ("cpus,gpus|96,12|64,8", "no column with team names"),
        ("team,gpus,GPUs|maps,12,6|ads,8,4", "several columns for 'gpus'"),
        ("team,resource,quota|maps,cpus,12|ads,cpus,8", "no rows for 'gpus', only for cpus"),
        ("team,resource,quota|maps,gpus,12|ads,cpus,8", "no row for team 'ads'"),
        ("resource,maps,ads|cpus,12,8", "row 'gpus'"),
        ("team,gpus|maps,12|ads,", "line 3: 'ads' has no quota"),
        ("team,gpus|maps,12|ads,unlimited", "line 3: 'ads'.* got 'unlimited'"),
        ("team,gpus|maps,unlimited|ads,8|idle,2", "'maps'.* got 'unlimited'"),
        ("team,gpus|maps,60%|ads,40%", "line 2: 'maps'.* got '60%'"),
        ("team,quota|maps,12 CPUs|ads,8 CPUs", "got '12 CPUs'"),
        ("team,gpus|maps,unlimited|ads,unlimited", "Each team needs a numeric quota"),
        ("team,quota|maps,12Gi|ads,8Gi", "got '12Gi'"),
        ("team;gpus|maps;1.200|ads;8", "thousands"),
        ("team,gpus|a,1|b,1|c,1|d,1|maps,12|ads,8,new", "no row for team 'ads'.* line 7"),
    ],
)
def test_ambiguous_quotas_are_rejected(text: str, message: str) -> None:
    with pytest.raises(TraceError, match=message):
        read(text)


def test_each_column_of_quotas_has_its_own_decimal_separator() -> None:
    quotas = read('team,gpus,cost|maps,1.125,"2,5"|ads,8,"3,5"')
    assert first_resource(quotas) == {"maps": 1.125, "ads": 8}
    assert "is read as 1.125, but could mean 1125" in " ".join(quotas.notes)


@pytest.mark.parametrize(("rest", "idle"), [("idle,8", 8), ("idle,20|Total,40", 20), ("idle,8|Kokku,28", 8)])
def test_idle_team_is_not_mistaken_for_a_total(rest: str, idle: float) -> None:
    quotas = read(f"team,gpus|maps,12|ads,8|{rest}")
    assert first_resource(quotas) == {"maps": 12, "ads": 8, "idle": idle}
    assert quotas.notes[-1] == "These teams have a quota but no demand: idle."


def test_quota_row_that_only_looks_like_a_subtotal_is_kept_as_a_team() -> None:
    quotas = read("team,gpus|a,4|b,4|idle,8|c,64|d,32", "abcd")
    assert quotas.notes[0].endswith("; 112 in total")
    assert "If it is a subtotal" in quotas.notes[1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
def test_subtotals_are_dropped_in_any_position(seed: int) -> None:
    rng = random.Random(seed)
    groups = [
        {f"t{g}x{n}": rng.randint(1, 99) for n in range(rng.randint(1 + (g == 0), 4))} for g in range(3)
    ]
    label = rng.choice(["Subtotal", "Division {}", "Total {}"])
    position = rng.choice(["above", "below", "last"])
    lines = []
    last = []
    for number, group in enumerate(groups):
        rows = [f"{team},{units}" for team, units in group.items()]
        subtotal = [f"{label.format(number)},{sum(group.values())}"]
        lines += {"above": subtotal + rows, "below": rows + subtotal, "last": rows}[position]
        last += subtotal * (position == "last")
    expected = {team: units for group in groups for team, units in group.items()}
    last += rng.choice([[], [f"Total,{sum(expected.values())}"], [f"Kokku,{sum(expected.values())}"]])
    assert first_resource(read("|".join(["team,gpus", *lines, *last]), [*expected])) == expected


@pytest.mark.parametrize("text", ["gpus,user|2,1|1,2.0|3,Total", "user,quota|01,2|02,1", "1,2|2,1"])
def test_team_names_may_be_numeric(text: str) -> None:
    assert first_resource(read(text, ["1", "2"])) == {"1": 2, "2": 1}


@pytest.mark.parametrize(
    ("heading", "resource", "step"),
    [
        ("cores", "requested_processors", 60),
        ("CPU", "AllocCPUS", 60),
        ("gpus", "A100", 60),
        ("gpus", "units", 60),
        ("gpus", "gpu_hours", 3_600),
        ("GPU hours per day", "gpu_hours", 86_400),
        ("kWh", "Energy (kWh)", 3_600),
        ("beds", "patients", 86_400),
    ],
)
def test_quota_column_heading_may_be_a_synonym_of_the_resource_name(
    heading: str, resource: str, step: float
) -> None:
    quotas = read(f"team,{heading}|maps,12|ads,8", resources=[resource], step=step)
    assert first_resource(quotas) == {"maps": 12, "ads": 8}


def test_quota_with_a_unit_suffix_is_accepted_only_if_its_size_fits_the_demand() -> None:
    quotas = read("team,memory|maps,12Gi|ads,8Gi|idle,512Mi", resources=["memory"])
    assert first_resource(quotas) == {"maps": 12, "ads": 8, "idle": 0.5}
    assert "'512Mi' is read as 0.5 memory." in quotas.notes
    with pytest.raises(TraceError, match="to the demand table's unit"):
        read("team,memory|maps,12288Mi|ads,8192Mi", resources=["memory"])


def test_notes_summarize_the_parsed_quotas() -> None:
    assert read("Team,GPUs|ads,8|maps,12|Total,20").notes == [
        "quotas    quotas.csv, column GPUs: maps 12, ads 8; 20 in total",
        "'Total' (line 4) is ignored, because it is a total.",
    ]
    assert read("team,type,units|maps,A100,12|ads,a100,8|ads,L4,2", resources=["A100", "L4"]).notes == [
        "quotas    quotas.csv, column units for A100: maps 12, ads 8; 20 in total",
        "          quotas.csv, column units for L4: ads 2, maps 0; 2 in total",
        "The L4 quota is missing for maps, so 0 is assumed.",
    ]


def test_notes_on_a_quota_file_list_the_largest_quotas_and_the_skipped_lines() -> None:
    lines = [f"{team},{units}" for units, team in enumerate("abcdefgh", 1)]
    first, dropped = read("|".join(["team,gpus", *lines, "idle,4,new"]), "abcdefgh").notes
    assert first.endswith(": h 8, g 7, f 6, e 5, d 4 and 3 more; 36 in total")
    assert "line 10" in dropped


def read_column(heading: str, total: int) -> Quotas:
    lines = [f"time,team,gpus,{heading}"]
    for hour in range(24):
        rows = [("maps", hour % 5, 12), ("ads", hour % 3, 8), ("Total", hour % 5 + hour % 3, total)]
        lines += [f"2024-01-01 {hour:02}:00,{team},{gpus},{has}" for team, gpus, has in rows]
    Path("demand.csv").write_text("\n".join(lines))
    demand = read_demand("demand.csv", Columns(quota=heading))
    return read_quotas(heading, demand, demand.agents)


@pytest.mark.slow
def test_quota_column_in_the_demand_table_gets_the_same_checks_as_a_quota_file() -> None:
    assert read_column("limit", 20).notes[0] == "quotas    column limit: maps 12, ads 8; 20 in total"
    with pytest.raises(TraceError, match="the teams add up to 20"):
        read_column("limit", 24)
    with pytest.raises(TraceError, match="'cpu_limit' does not appear to hold quotas for gpus"):
        read_column("cpu_limit", 20)
