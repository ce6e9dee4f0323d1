"""Gives the trials of a study access to run folders that are stored on another node of the cluster."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayError

from camac_dra.cluster.ray_settings import pinned_actor_options
from camac_dra.config.schema import Config
from camac_dra.training.persistence.mirror import mirrored
from camac_dra.training.persistence.stores import Store, StoreHost

ANSWER_SECONDS = 120.0


class SharedFolder:
    """Lets trials on any node read and write the run folders of a study.

    The run folders are stored on the node that created this object.

    The object can be pickled and sent to trials. Call `close` only on the node that created it.
    """

    def __init__(self) -> None:
        """Start the actor that reads and writes files for the trials."""
        actor = ray.remote(max_concurrency=8, **pinned_actor_options())(StoreHost)
        self._host = actor.remote()
        ray.get(self._host.__ray_ready__.remote(), timeout=ANSWER_SECONDS)

    @contextmanager
    def working_copy(self, config: Config) -> Iterator[Config]:
        """Yield a copy of ``config`` that makes the trial write to a temporary folder on its own node.

        During the block, files in the temporary folder are mirrored to the trial's permanent run folder. The
        permanent folder is on the node that created this `SharedFolder`.
        """
        name = str(config.training.name)
        run_dir = str(Path(config.training.output_dir) / name)
        with (
            tempfile.TemporaryDirectory() as folder,
            mirrored(lambda: _HostedStore(self._host, run_dir), Path(folder) / name, run_dir),
        ):
            yield config.with_value("training.output_dir", folder)

    def close(self) -> None:
        """Stop the actor."""
        ray.kill(self._host)


class _HostedStore(Store):
    """A `Store` that forwards its calls to a `StoreHost` actor."""

    def __init__(self, host: Any, location: str) -> None:
        self._host = host
        self._location = location

    def _call(self, method: str, *arguments: object) -> Any:
        try:
            return ray.get(self._host.call.remote(self._location, method, *arguments), timeout=ANSWER_SECONDS)
        except RayError as error:
            raise OSError(str(getattr(error, "cause", error))) from error

    def close(self) -> None:
        """Do nothing. The `StoreHost` actor keeps running, because other trials also use it."""
