"""The folder of a study's runs, for trials on nodes that do not see it."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayError

from camac_dra.training.runs.mirror import mirrored
from camac_dra.training.runs.stores import Store, StoreHost
from camac_dra.utils.cluster.ray_settings import pinned
from camac_dra.utils.schema import Config

ANSWER_SECONDS = 120.0


class SharedFolder:
    """Lets trials on any node work on the runs in a folder of this one. It pickles; close it here."""

    def __init__(self) -> None:
        """Start the actor that reads and writes for them."""
        actor = ray.remote(max_concurrency=8, **pinned())(StoreHost)
        self._host = actor.remote()
        ray.get(self._host.__ray_ready__.remote(), timeout=ANSWER_SECONDS)

    @contextmanager
    def working_copy(self, config: Config) -> Iterator[Config]:
        """Yield the configuration of a run, moved to a temporary folder that is mirrored to its own."""
        name = str(config.training.name)
        home = str(Path(config.training.output_dir) / name)
        with (
            tempfile.TemporaryDirectory() as folder,
            mirrored(lambda: _HostedStore(self._host, home), Path(folder) / name, home),
        ):
            yield config.with_value("training.output_dir", folder)

    def close(self) -> None:
        """End the actor."""
        ray.kill(self._host)


class _HostedStore(Store):
    """A `Store` whose work a `StoreHost` does."""

    def __init__(self, host: Any, place: str) -> None:
        self._host = host
        self._place = place

    def _call(self, method: str, *arguments: object) -> Any:
        try:
            return ray.get(self._host.call.remote(self._place, method, *arguments), timeout=ANSWER_SECONDS)
        except RayError as error:
            raise OSError(str(getattr(error, "cause", error))) from error

    def close(self) -> None:
        """Leave the host running: other trials use it too."""
