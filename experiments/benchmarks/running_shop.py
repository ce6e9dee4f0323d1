"""Measure ``deploy`` in the SimPy shop: its tardiness against ``evaluate``'s, and its cost over a long run.

Run it with ``python experiments/benchmarks/running_shop.py [--quick] [--only PART] [--json FILE]``. The
shipped agents bid in two Ray actors, and the shop runs in lock-step behind HTTP on loopback.
"""

import argparse
import importlib
import json
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd

from camac_dra.apps.shop.running_shop import ShopRequest, deploy_shop
from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.episodes import evaluate

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from examples.simpy_shop import SimPyShop, make_server, random_orders

MIB = 2**20
TOLERANCE = 0.01  # of the tardiness
MAX_GROWTH = {"driver_mib": 1.05, "actors_mib": 1.05, "driver_cpu_ms": 1.2, "actors_cpu_ms": 1.2}


def dispatch(shop: SimPyShop, stop: Callable[[], bool]) -> None:
    """Deploy the agents, with a log, until ``stop()`` is true."""
    config = build_config("order_book", {"coordination.message_timeout": 60.0})  # for a busy machine
    with make_server(shop) as server, tempfile.TemporaryDirectory() as log:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        request = ShopRequest(interval=0.0, agents_per_actor=8, log_dir=log)
        deployed = deploy_shop(f"http://127.0.0.1:{server.server_port}", request, config=config, stop=stop)
        server.shutdown()
    if not deployed.finished or deployed.problems or deployed.summary.fallbacks:
        raise SystemExit(f"The deployment was disturbed: {deployed.failure or ''}\n{deployed.text()}")


def evaluated_tardiness(count: int, seed: int) -> float:
    """Return the agents' weighted tardiness in the simulator."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "orders.csv"
        rows = [row for order in random_orders(count, seed=seed) for row in order.rows()]
        pd.DataFrame(rows).to_csv(path, index=False)
        problem = build_config("order_book").environment.with_value("dynamics.options", {"orders": str(path)})
        agents = load_policy_for("builtin:order_book", fit_to_data(problem))
        return evaluate(agents, problem, 1, 0).means()["tardiness"]


def compare_tardiness(count: int, seed: int) -> dict[str, float]:
    """Play the same orders in the SimPy shop and in the simulator."""
    shop = SimPyShop(random_orders(count, seed=seed))
    dispatch(shop, lambda: not shop.unfinished)
    expected = evaluated_tardiness(count, seed)
    verdict = "met" if abs(shop.tardiness - expected) <= TOLERANCE * expected else "missed"
    print(f"seed {seed}: deployed {shop.tardiness:7,.0f}, evaluated {expected:7,.0f}: {verdict}", flush=True)
    return {"seed": seed, "deployed": shop.tardiness, "evaluated": expected}


def measure_long_run(count: int, max_open: int) -> dict[str, Any]:
    """Pass ``count`` orders through a full shop, and compare the last tenth of them with the second."""
    psutil = importlib.import_module("psutil")  # bundled with Ray
    shop = SimPyShop(random_orders(count + 2 * max_open, 24, load=100.0), tick=5.0, max_open=max_open)
    total = shop.unfinished
    driver = psutil.Process()
    actors: list[Any] = []
    samples: dict[float, dict[str, float]] = {}  # by the shop's time, so one for each decision

    def sample_and_stop() -> bool:
        finished = total - shop.unfinished
        if shop.env.now not in samples:
            if not actors:
                actors.extend(each for each in driver.children(True) if "AgentActor" in str(each.cmdline()))
            samples[shop.env.now] = {
                "tenth": 1 + 10 * finished // count,
                "open_orders": len(shop.open),
                "driver_mib": driver.memory_info().rss / MIB,
                "actors_mib": sum(actor.memory_info().rss for actor in actors) / MIB,
                "driver_cpu_ms": 1e3 * time.thread_time(),
                "actors_cpu_ms": 1e3 * sum(sum(actor.cpu_times()[:2]) for actor in actors),
                "wall_ms": 1e3 * time.monotonic(),
            }
        return finished >= count

    dispatch(shop, sample_and_stop)
    table = pd.DataFrame(list(samples.values()))
    times = [name for name in table.columns if name.endswith("_ms")]
    table[times] = table[times].diff()
    tenths = table[table["tenth"] <= 10].groupby("tenth").mean()
    growth = tenths.loc[10] / tenths.loc[2]
    print(f"{count:,} orders, {len(samples):,} decisions, {len(actors)} actors; means per decision:")
    print(tenths.round(1).to_string())
    for name, limit in MAX_GROWTH.items():
        verdict = "met" if growth[name] <= limit else "missed"
        print(
            f"{name}: the last tenth has {growth[name]:.3f} times the second's (at most {limit}): {verdict}"
        )
    return {"decisions": len(samples), "tenths": tenths.to_dict("list"), "growth": growth.to_dict()}


def main() -> int:
    """Print both measurements."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use few orders")
    parser.add_argument("--only", choices=("tardiness", "long_run"), help="run only this part")
    parser.add_argument("--json", type=Path, help="also write the results to this file")
    args = parser.parse_args()
    results: dict[str, Any] = {}
    with ray_session(1):
        if args.only != "long_run":
            count, seeds = (12, 1) if args.quick else (40, 5)
            print(f"Weighted tardiness of {count} orders (target: within {TOLERANCE:.0%})")
            results["tardiness"] = [compare_tardiness(count, seed) for seed in range(seeds)]
        if args.only != "tardiness":
            results["long_run"] = measure_long_run(*((80, 20) if args.quick else (2_000, 200)))
    if args.json:
        args.json.write_text(json.dumps(results))
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
