"""A lease on the managed quotas, which tells a running `deploy` from one that has crashed.

A run keeps changing an annotation on one of its quotas. Others watch for a change, so clocks need not agree.
"""

import contextlib
import threading
import time
from collections.abc import Collection, Sequence

from camac_dra.apps.plants.kubernetes.api import Api, path_of
from camac_dra.apps.plants.kubernetes.quotas import NAME, RENEWED, RUN, read_managed_quotas
from camac_dra.utils.errors import PlantError

RENEW_SECONDS = 3.0
LEASE_SECONDS = 15.0  # without a renewal, after which a run counts as crashed


def keep_lease(api: Api, namespaces: Sequence[str], run: str, stop: threading.Event) -> None:
    """Renew the lease of ``run`` on the first quota that it owns, until ``stop`` is set."""
    owner, renewed = (f"/metadata/annotations/{key.replace('/', '~1')}" for key in (RUN, RENEWED))
    paths = [path_of("resourcequotas", namespace, NAME) for namespace in namespaces]
    with contextlib.closing(api):
        while not stop.wait(RENEW_SECONDS):
            patch = [
                {"op": "test", "path": owner, "value": run},
                {"op": "add", "path": renewed, "value": str(time.time())},
            ]
            with contextlib.suppress(PlantError):  # the plant's own requests report an outage
                any(api.request("PATCH", path, patch, tolerate=(403, 404, 422)) for path in paths)


def await_expiry(api: Api, runs: Collection[str]) -> None:
    """Wait until the leases of ``runs`` have expired, or their quotas are gone.

    Raises:
        PlantError: one of the runs renewed its lease.
    """
    deadline = time.monotonic() + LEASE_SECONDS
    first: dict[str, str] = {}  # by namespace
    while quotas := {name: quota for name, quota in read_managed_quotas(api).items() if quota.run in runs}:
        for name, quota in quotas.items():
            if first.setdefault(name, quota.annotation(RENEWED)) != quota.annotation(RENEWED):
                raise PlantError(
                    f"{api.url}: another `deploy` is running, and sets the quotas of these namespaces. "
                    "Stop it, or add --shadow"
                )
        if time.monotonic() > deadline:
            return
        time.sleep(RENEW_SECONDS / 3.0)
