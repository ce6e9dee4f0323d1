"""What an operator should know about a cluster. Each warning is logged once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from camac_dra.deployment.plants.kubernetes.api import Api
from camac_dra.deployment.plants.kubernetes.snapshot import Namespace, Snapshot
from camac_dra.deployment.plants.kubernetes.workloads import Resources
from camac_dra.utils.errors import PlantError, did_you_mean
from camac_dra.utils.validation import say_once


def check_start(url: str, snapshot: Snapshot) -> None:
    """Raise `PlantError` for a missing namespace, and warn about the limits of other runs."""
    if missing := [space.name for space in snapshot.namespaces if space.phase == "missing"]:
        raise PlantError(
            f"{url}: must have a namespace for each of environment.agent_names, got none named "
            f"{missing[0]!r}.{did_you_mean(missing[0], snapshot.all_names)}"
        )
    if found := [space.name for space in snapshot.namespaces if space.quota or space.limit_range]:
        say_once(
            f"Another `deploy` has set limits in {_listed(found)}; without --shadow, this one takes over"
        )
    if snapshot.strays:
        say_once(f"Another `deploy` has set limits in {_listed(snapshot.strays)}; if it is gone, run `clean`")


def check_nodes(api: Api, resources: Resources, capacities: Mapping[str, float]) -> None:
    """Warn about capacities that the nodes do not offer. This is not an error, because a cluster can grow."""
    with api.reading():
        nodes = api.objects("nodes", tolerate=(403,))
        offers = [resources.amounts(node["status"].get("allocatable", {})) for node in nodes]
    for column, (name, amount) in enumerate(capacities.items() if offers else ()):
        if amount > (total := sum(offer[column] for offer in offers) / resources.scale[column]):
            say_once(
                f"environment.resource_limits.{name} is {amount:g}, but the nodes of {api.url} offer "
                f"{total:g} of {resources.names[column]}: check the name and the unit (cores, GiB)"
            )


def check_requests(spaces: Sequence[Namespace]) -> None:
    """Warn about containers that no quota can limit."""
    if unstated := [space.name for space in spaces if space.has_unstated]:
        say_once(
            f"Containers in {_listed(unstated)} request no cpu or no memory. They are admitted with a "
            "request of 0, so quotas do not limit them: give them requests, or a LimitRange with defaults"
        )


def check_namespace(url: str, space: Namespace, resources: Resources, *, stuck: bool) -> None:
    """Warn about whatever keeps a namespace from its grant; ``stuck``: our quota does not take effect."""
    where = f"The namespace {space.name!r} of {url}"
    if not space.active:
        say_once(f"{where} is being deleted or is gone: its agent is treated as absent")
    if space.has_kueue:
        say_once(f"{where} uses Kueue, which admits work that quotas then refuse: leave it out")
    if stuck:
        say_once(f"{where} has a quota that does not take effect: is kube-controller-manager running?")
    for column in np.flatnonzero(space.wanted > np.maximum(space.most, space.held)):
        name = resources.names[column]
        say_once(f"{where} wants more {name} than its own quota {space.tightest[name]!r} allows")


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return f"the namespace{'s' * (len(names) > 1)} {', '.join(names[:5])}{more}"
