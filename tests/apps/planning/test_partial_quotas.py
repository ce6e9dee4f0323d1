"""Quotas for only some of a table's resources."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import yaml

from camac_dra.apps.planning.inputs import Case, Source, read_case
from camac_dra.run import main
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

CPU = "AllocTRES cpu"
GPU = "AllocTRES gres/gpu"
MEMORY = "AllocTRES mem"


@pytest.fixture(autouse=True)
def jobs(tmp_path, monkeypatch) -> pd.DataFrame:
    monkeypatch.chdir(tmp_path)
    sizes = [f"cpu={1 + n % 4},{'gres/gpu=2,' * (n % 25 == 0)}mem={1 + n % 7}G,node=1" for n in range(100)]
    submit = pd.date_range("2025-03-01", periods=100, freq="h")
    table = pd.DataFrame({"Account": [*"ab"] * 50, "Submit": submit, "ElapsedRaw": 7200, "AllocTRES": sizes})
    table.to_csv("jobs.txt", sep="|", index=False)
    return table


def read(quotas: str, **columns: str) -> Case:
    Path("quotas.csv").write_text(quotas.replace("|", "\n") + "\n")
    return read_case(Source("jobs.txt", Columns(**columns), "quotas.csv"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("quotas", "resources"),
    [
        *((f"team,{heading}|a,6|b,4", [CPU]) for heading in ("quota", "cores", "ReqCPUS", CPU)),
        ("team,gpus|a,6|b,4", [GPU]),
        ("team,mem,cpus|a,6,6|b,4,4", [CPU, MEMORY]),
        ("team,resource,quota|a,gpu,6|b,gpu,4", [GPU]),
        ("resource,a,b|gpu,6,4", [GPU]),
    ],
)
def test_resources_without_quotas_are_left_out(quotas, resources):
    case = read(quotas)
    whole = read_case(Source("jobs.txt"))
    assert list(case.work) == resources
    for name in resources:
        assert case.jobs[name].quotas.tolist() == [6, 4]
        assert case.units[name] == whole.units[name]
        np.testing.assert_array_equal(case.jobs[name].size, whole.jobs[name].size)
    (omitted,) = (note.partition("No quota")[2] for note in case.notes if "No quota" in note)
    assert [name for name in whole.work if name not in omitted] == resources


def test_a_selected_resource_needs_a_quota():
    with pytest.raises(TraceError, match=f"needs a column '{GPU}'"):
        read("team,cpus|a,6|b,4", amount=f"{CPU},{GPU}")


def test_unnamed_quotas_are_ambiguous_outside_slurm(jobs):
    jobs.drop(columns="AllocTRES").assign(cpus=jobs.index % 5, gpus=jobs.index % 3).to_csv(
        "jobs.txt", index=False
    )
    assert list(read("team,gpus|a,6|b,4").work) == ["gpus"]
    with pytest.raises(TraceError, match="needs a column 'cpus'"):
        read("team,quota|a,6|b,4")


def test_a_quota_column_in_a_slurm_export_is_for_cpus(jobs):
    jobs.assign(quota=6).to_csv("jobs.txt", sep="|", index=False)
    assert list(read_case(Source("jobs.txt", quotas="quota")).work) == [CPU]


def test_init_leaves_out_the_same_resources(capsys):
    Path("quotas.csv").write_text("team,quota\na,6\nb,4\n")
    assert main(["init", "jobs.txt", "--quotas", "quotas.csv", "--output", "my.yaml"]) == 0
    assert yaml.safe_load(Path("my.yaml").read_text())["environment"]["resource_limits"] == {CPU: 10}
    assert "No quota was found" in " ".join(capsys.readouterr().out.split())
