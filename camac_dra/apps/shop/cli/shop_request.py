"""The ``deploy`` command's options for a running shop."""

from __future__ import annotations

import argparse
from collections.abc import Collection
from typing import TYPE_CHECKING

from camac_dra.cli.order_flags import order_flags
from camac_dra.utils.errors import CapabilityError, ConfigurationError

if TYPE_CHECKING:
    from camac_dra.apps.shop.running_shop import ShopRequest
    from camac_dra.config.schema import Config
    from camac_dra.deployment.runtime.deploy import Request

_NO_AGREEMENT = "the highest bid wins, and there are no requests to agree on"
_REFUSED = {  # why each does not apply; a section stands for its settings
    "--agent": "its agents come and go with the orders. Omit --plant to run yours in a simulated shop",
    "--data": "the orders come from the shop's state",
    "--now": "the shop's state has the present time",
    "--sheet": "the shop's state is no workbook",
    "--schedule": "it gets starts, and no plan. For a plan, use the command `schedule`",
    "--learn": "these agents learn only from whole episodes. Use --config own_shop to adapt them",
    "--price": "the agents observe no prices",
    "--evict": "there are no pods to evict",
    "--protocol": _NO_AGREEMENT,
    "--quorum": "a rule bids for the agents that do not answer",
    "--coordination": _NO_AGREEMENT,
    "--environment": "the shop's state replaces the simulator",
}
_ACCEPTED = ("--coordination.message_timeout",)


def is_running_shop(config: Config, plant: str | None) -> bool:
    """Return whether ``--plant`` is a running shop, as opposed to a `Plant` or another environment."""
    from camac_dra.apps.shop.running_shop.plant import names_running_shop
    from camac_dra.environment.dynamics_api import dynamics_class

    if plant is None or config.environment.factory is not None:
        return False
    return dynamics_class(config.environment).makes_schedules and names_running_shop(plant)


def check_rule(config: Config, rule: str) -> None:
    """Raise `ConfigurationError` if ``rule`` belongs to a running shop, and ``config`` has no such rule."""
    from camac_dra.apps.shop.running_shop.deploy import RULES
    from camac_dra.models.heuristics import heuristics_of

    if rule in RULES and rule not in heuristics_of(config.environment.held_out()):
        raise ConfigurationError(
            f"--policy: this problem has no rule {rule!r}. For a running shop, pass --config order_book"
        )


def build_request(
    args: argparse.Namespace, given: Collection[str], config: Config, request: Request
) -> ShopRequest:
    """Return the request for a running shop. ``given`` names the options and settings on the command line."""
    from camac_dra.apps.shop.running_shop.deploy import INTERVAL, ShopRequest, check_scenario
    from camac_dra.tables.order_table.options import ReadOptions

    check_scenario(config)
    for name in given:
        if name not in _ACCEPTED and (reason := _REFUSED.get(name.partition(".")[0])):
            raise CapabilityError(f"{name}: cannot be used with a running shop, because {reason}")
    flags = order_flags(args, needs_data=False)
    return ShopRequest(
        reading=ReadOptions(tuple(flags.pop("columns", {}).items()), **flags),
        interval=args.interval if "--interval" in given else INTERVAL,
        shadow=args.shadow,
        agents_per_actor=args.agents_per_actor,
        chaos=request.options.chaos if args.chaos else None,
        **{
            name: getattr(request, name)
            for name in ("checkpoint", "rule", "steps", "address", "seed", "action_mode", "trust")
        },
    )
