"""A hypothetical for the ``gpu_carbon`` scenario: the saving if each day's carbon were known in advance."""

from camac_dra.config.schema import Config
from camac_dra.config.schema.traces import DAY_AHEAD
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.reporting.page import PageSection
from camac_dra.training.evaluation.allocation.savings import OPTIMUM, Saving, Savings
from camac_dra.training.evaluation.allocation.savings_text import cost_change, percent
from camac_dra.training.evaluation.episodes import evaluate_held_out


def day_ahead_section(policy: RequestPolicy, config: Config, savings: Savings) -> PageSection:
    """Report on ``policy`` in the held-out episodes of ``savings``, with the next day's carbon published.

    Publication changes neither the optimum nor the cost of running at once, so both come from ``savings``.
    """
    options = config.environment.dynamics.options
    published = {**options, "evaluation": {**options.get("evaluation", {}), "price_published": DAY_AHEAD}}
    result = evaluate_held_out(policy, config.with_value("environment.dynamics.options", published))
    assert result.ledger is not None  # on a price trace
    optimum = savings.rows[OPTIMUM].ledger if OPTIMUM in savings.rows else None
    saving = Saving.of(result.name, result.description, result.ledger, savings.at_once.ledger, optimum)
    sentence = (
        f"Hypothetical: if the next day's carbon were known from {DAY_AHEAD}, the frozen agents would "
        f"achieve {cost_change(saving)} ({percent(saving.share)} of the optimum's saving), with "
        f"{percent(saving.ledger.on_time, 2)} of the work on time."
    )
    return PageSection("The saving with day-ahead carbon data", [sentence])
