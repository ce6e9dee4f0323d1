"""Compile all inner loops ahead of their use: ``python -m camac_dra.precompile``."""

from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import numpy as np

from camac_dra.config.config_loader import build_config
from camac_dra.environment.scenarios.job_shop.baselines import TabuPlanner
from camac_dra.environment.scenarios.job_shop.listed_auctions import ListedAuctions
from camac_dra.environment.scenarios.job_shop.order_book.baselines import Expert, LocalSearch
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.entry_points import load_entry_point


def _compile_forecasts() -> None:
    from camac_dra.models.forecasting.network import compile_loops  # only this process needs torch

    compile_loops()


def _compile_job_shop() -> None:
    env = VectorEnvironment(build_config("job_shop").environment)
    env.reset()
    TabuPlanner().begin(env)
    env.step_requests(env.state.offer.most)
    env = VectorEnvironment(build_config("talking_shop").environment)
    env.reset()
    auctions = ListedAuctions(env)
    auctions.step(np.ones(len(auctions.bids.env), np.float32))


def _compile_order_book() -> None:
    env = VectorEnvironment(build_config("order_book").environment)
    env.reset()
    for policy in (Expert(), LocalSearch()):
        policy.begin(env)
        env.step_requests(policy.requests(env))


def main() -> None:
    """Compile the loops in two processes, which take about equally long."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        job_shop = pool.submit(_compile_job_shop)
        order_book = pool.submit(_compile_order_book)
        _compile_forecasts()
        load_entry_point("precompile_planning")()
        load_entry_point("precompile_holding")()
        job_shop.result()
        order_book.result()


if __name__ == "__main__":
    main()
