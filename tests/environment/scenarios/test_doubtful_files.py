"""A new run refuses a scenario's doubtful file. A stored run keeps its reading and its sizes."""

from pathlib import Path
from typing import Any

import pandas as pd
import pytest

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics_api import dynamics_class, fit_to_data
from camac_dra.environment.scenarios.cloud_workload import MODELS, Workload
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.training.persistence.storage import stored
from camac_dra.utils.errors import CamacError

HOSTS = "cpu_milli,memory_mib,gpu,model,count\n8000,4096,2,A10,20\n8000,4096,2,L4,20\n"
HOURS = pd.date_range("2024-03-01", periods=100, freq="h")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def cloud(columns: str = "name", cells: str = "a", hosts: str = HOSTS) -> Config:
    Path("hosts.csv").write_text(hosts)
    Path("pods.csv").write_text(f"cpu_milli,memory_mib,num_gpu,gpu_milli,{columns}\n1,1,1,1000,{cells}\n")
    files = {f"environment.dynamics.options.{one}": f"{one}.csv" for one in ("hosts", "pods")}
    return build_config("cloud", files)


def site(
    other: str = "west", time: str = "time", times: Any = HOURS, price: float = 0.25, first: float = 0.2
) -> Config:
    rows = [f"{name},2024-03-01T20:00,2024-03-02T06:00,7\n" for name in ("east", other)]
    Path("sessions.csv").write_text("station_id,arrival,departure,amount\n" + "".join(rows))
    prices = [first, *(price + row / 1000 for row in range(1, len(times)))]
    pd.DataFrame({time: times, "price": prices}).to_csv("prices.csv", index=False)
    dynamics = {"kind": "sessions", "sessions": {"sessions": "sessions.csv", "price": "prices.csv"}}
    problem = {"num_agents": 2, "num_resources": 1, "resource_limits": {"power": 20.0}, "dynamics": dynamics}
    return build_config({"environment": problem})


def links() -> Config:
    rows = [f"{source},b,{channel},0.9\n" for source in "aA" for channel in range(11, 27)]
    Path("links.csv").write_text("src,dst,channel,pdr\n" + "".join(rows))
    return build_config("iot", {"environment.dynamics.options.links": "links.csv"})


DOUBTS = {
    "line 2: gpu_spec 'L40' matches no host's model": lambda: cloud("gpu_spec", "L40"),
    "unless you mean 'gpu_spec'.*'Count', has the same name": lambda: cloud(
        "gpu_specs,count,Count", "L4,1,2"
    ),
    "unless you mean 'count'": lambda: cloud("counts", "2"),
    "count would be ignored": lambda: cloud("count,creation_time,deletion_time", "3,1,2"),
    "model has 'A10' and 'a10'": lambda: cloud(hosts=HOSTS.replace("L4", "a10")),
    "has 4 hosts, not 32. Pass --environment.num_agents 4": lambda: cloud(hosts=HOSTS.replace(",20", ",2")),
    r"have no zone, but the prices are in UTC\. Set .*timezone": lambda: site(time="Time (UTC)"),
    "-999.00 in 'price' seems to be a placeholder": lambda: site(
        times=pd.date_range(HOURS[0], periods=400, freq="h"), first=-999.0
    ),
    "src has 'a' and 'A'": links,
    "line 3: station_id has 'east' and 'East'": lambda: site("East"),
    "conflicting prices": lambda: site(times=HOURS.append(HOURS[30:31])),
    r"one known zone.*price_table\.timezone": lambda: site(time="Time (IST)"),
    "price_scale: 100% of the prices exceed 2": lambda: site(price=250.0, first=250.0),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_only_a_new_run_refuses_a_doubtful_file(doubt: str) -> None:
    config = DOUBTS[doubt]()
    with pytest.raises(CamacError, match=doubt):
        dynamics_class(config.environment).check_data(config.environment)
    assert with_data(config, None, {}, trains=False, is_stored=True) == config
    VectorEnvironment(config.environment).reset(0)


def test_only_a_stored_run_repeats_its_hosts_for_other_pods() -> None:
    config = cloud(hosts=HOSTS.replace(",20", ",2"))
    assert with_data(config, "pods.csv", {}, trains=False, is_stored=True).environment.num_agents == 32
    with pytest.raises(CamacError, match="has 4 hosts"):
        with_data(config, "pods.csv", {}, trains=False)


def test_clear_files_are_accepted() -> None:
    for config in (cloud(), site()):
        dynamics_class(config.environment).check_data(config.environment)


def test_stored_pods_keep_their_number_and_their_models() -> None:
    cloud("gpu_spec,count,creation_time,deletion_time", "a10,3,1,2", HOSTS.replace("L4", "a10"))
    assert Workload.read("hosts.csv", "pods.csv").pods[:, MODELS].tolist() == [2]


@pytest.mark.parametrize("data", [None, "pods.csv"])
@pytest.mark.parametrize("is_stored", [False, True])
def test_own_hosts_do_not_resize_the_cluster(data: str | None, is_stored: bool) -> None:
    config = with_data(cloud(), data, {"environment.loss_cost": 1}, trains=not is_stored, is_stored=is_stored)
    assert config.environment.num_agents == 32


def test_python_code_keeps_its_episode_length() -> None:
    assert fit_to_data(site().environment).max_episode_length == 288


def test_a_run_of_the_default_price_scale_is_one_of_scale_1() -> None:
    def name_and_price(config: Config) -> tuple[str | None, float]:
        env = VectorEnvironment(config.environment)
        env.reset(0)
        with stored(config, "kept") as run:
            return run.config.training.name, env.state.offer.price.item()

    config = site(price=250.0)
    Path("prices.csv").write_text(Path("prices.csv").read_text().replace("price", "price (EUR/MWh)"))
    explicit = config.with_value("environment.dynamics.sessions.price_scale", 1.0)
    assert name_and_price(config) == name_and_price(explicit)
