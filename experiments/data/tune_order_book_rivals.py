"""Tune the order book's baselines on random shops, and print the constants for their ``baselines.py``.

The shops are those of ``--config order_book``, in the sizes of both training and test. It takes ten minutes.
"""

from camac_dra.config.config_loader import build_config
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.scenarios.job_shop.order_book.baselines import Expert, TunedRule
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.environment.scenarios.job_shop.order_book.tuning import TrainingShops, tune_margins, tune_rule

SHOPS_PER_GENERATION = 300


def main() -> None:
    """Print each rule's constants, and the search's margins."""
    problem = build_config("order_book").environment
    sizes = OrderBook.options_of(problem).sizes + OrderBook.options_of(problem.held_out()).sizes
    for baseline in list[type[Heuristic]](OrderBook.heuristics):
        if issubclass(baseline, TunedRule):
            settings = Settings(sizes=sizes, makespan_share=float(not baseline.needs_due_dates))
            shops = TrainingShops.of(settings, SHOPS_PER_GENERATION)
            rule = tune_rule(baseline.rule, shops)
            _, *constants = rule._asdict().items()
            print(baseline.name, ", ".join(f"{name}={value:#.3g}" for name, value in constants if value))
            if baseline is Expert:
                print("search", tune_margins(rule, shops))


if __name__ == "__main__":
    main()
