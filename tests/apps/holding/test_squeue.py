"""The interpretation of squeue's output, without a Slurm."""

import math

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from camac_dra.apps.holding.schedulers.scheduler import GPUS, JobState
from camac_dra.apps.holding.schedulers.squeue import Row, collect_jobs, parse_rows
from camac_dra.utils.errors import PlantError

SEPARATOR = "|5f3a9c01d2e4"
NOW = 200.0
LINE = "7|7|N/A|N/A|job|can-wait|(null)|ann|9|PENDING|BeginTime|1|(null)|0|cpu=2,node=1|5:00|100|900|900|1200"
HELD = Row(*LINE.split("|"))
TEXTS = st.text() | st.text("\n\r|5f")


def printed(rows: list[Row]) -> str:
    return "".join(SEPARATOR.join([*row, "\n"]) for row in rows)


@pytest.mark.slow
@seed(0)
@given(st.lists(st.builds(HELD._replace, Name=TEXTS, Comment=TEXTS, Account=TEXTS), max_size=4))
def test_any_text_stays_in_its_cell(rows: list[Row]) -> None:
    assert list(parse_rows(printed(rows), SEPARATOR)) == rows


@pytest.mark.parametrize("text", ["JOBID NAME\n", "Welcome\n" + printed([HELD]), printed([HELD] * 9)[:-20]])
def test_other_output_is_an_error(text: str) -> None:
    with pytest.raises(PlantError, match="squeue"):
        list(parse_rows(text, SEPARATOR))


@seed(0)
@given(st.sets(st.integers(0, 30), min_size=1))
def test_an_address_names_exactly_the_listed_tasks(tasks: set[int]) -> None:
    [(job, address)] = collect_jobs([HELD._replace(ArrayTaskID=str(task)) for task in tasks], NOW, None)
    ranges = [map(int, part.split("-")) for part in address.removeprefix("7_").strip("[]").split(",")]
    assert {task for first, last in ranges for task in range(first, last + 1)} == tasks
    assert (job.tasks, job.size) == (len(tasks), 2)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("5:00", 300),
        ("2:03:00", 7380),
        ("1-00:01:00", 86460),
        ("365-00:00:00", math.inf),
        ("NOT_SET", math.inf),
    ],
)
def test_time_limits(text: str, seconds: float) -> None:
    [(job, _)] = collect_jobs([HELD._replace(TimeLimit=text)], NOW, None)
    assert job.limit == seconds


@pytest.mark.parametrize(
    ("changes", "states"),
    [
        ({"Reason": "None"}, [JobState.HELD]),
        ({"EligibleTime": "150"}, [JobState.QUEUED]),
        ({"EligibleTime": "150", "Reason": "QOSMaxJobsPerUserLimit"}, [JobState.QUEUED]),
        ({"EligibleTime": "150", "Reason": "QOSMaxCpuPerJobLimit"}, [JobState.PAUSED]),
        ({"State": "SUSPENDED"}, [JobState.PAUSED]),
        ({"State": "TIMEOUT"}, [JobState.FINISHED]),
        ({"State": "CANCELLED", "EndTime": "900"}, []),
    ],
)
def test_states(changes: dict[str, str], states: list[JobState]) -> None:
    assert [job.state for job, _ in collect_jobs([HELD._replace(**changes)], NOW, None)] == states


@pytest.mark.parametrize(
    ("changes", "gpus"),
    [
        ({"tres_alloc": "cpu=8,gres/gpu=4,gres/gpu:a100=4", "tres_per_node": "gres:gpu:1"}, 4),
        ({"tres_alloc": "cpu=8,gres/gpu:a100=2,gres/gpu:1g.5gb=1,gres/gpumem=80"}, 3),
        ({"tres_per_job": "gres/gpu:3090:5"}, 5),
        ({"tres_per_node": "gres:gpu"}, 2),
        ({"tres_per_node": "gpu:2080ti"}, 2),
        ({"tres_per_node": "gres:gpu:a100:2,gres:gpu:v100:1"}, 6),
        ({"tres_per_node": "gres:gpu:0,gres:shard:4"}, 0),
        ({"tres_per_socket": "gres:gpu:2", "Sockets": "2"}, 8),
        ({"tres_per_task": "cpu=4,gres/gpu:h200=2", "NumTasks": "3"}, 6),
    ],
)
def test_gpus_of_a_job_on_two_nodes(changes: dict[str, str], gpus: int) -> None:
    [(job, _)] = collect_jobs([HELD._replace(tres_alloc="cpu=8,node=2")._replace(**changes)], NOW, None, GPUS)
    assert job.size == gpus
