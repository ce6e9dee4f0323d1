"""The trained agents from which a run starts if it has a ``training.initial_checkpoint``."""

from __future__ import annotations

from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import WEIGHTS, find_checkpoint, read_config_text, read_manifest
from camac_dra.models.policy_loading import load_policy_for, saved_config
from camac_dra.training.persistence.run_directory import find_run_directory, read_sessions
from camac_dra.utils.config.validation import plain
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.base import shown

_DIGEST = "initial_weights"  # in a run's provenance
_NETWORK_SETTINGS = (
    "training.algorithm",
    "training.normalize_observations",
    "model.type",
    "model.hidden_sizes",
    "model.activation",
    "model.body",
    "model.options",
    "model.num_heads",
    "model.attention_width",
    "model.aggregation",
    "model.message_size",
)


def load_initial_agents(config: Config, problem: EnvironmentConfig, run: str | None = None) -> JointPolicy:
    """Load the initial agents of ``config`` for ``problem``. Only code that ``config`` names is imported.

    Raises:
        CheckpointError: the checkpoint is missing or damaged, does not fit the network or the problem, or has
            changed since the ``run`` started from it.
    """
    source = config.training.initial_checkpoint
    assert source is not None
    try:
        _check_same_network(config, source)
        if run is not None:
            _check_unchanged(config, run)
        return load_policy_for(source, problem, trust=config)
    except CheckpointError as error:
        raise CheckpointError(f"training.initial_checkpoint: {error}") from error


def initial_provenance(config: Config) -> dict[str, str | None]:
    """Return the entry of a new run's provenance that identifies its initial weights, if it has any."""
    if (source := config.training.initial_checkpoint) is None:
        return {}
    return {_DIGEST: read_manifest(find_checkpoint(source, prefer_best=True)).hashes.get(WEIGHTS)}


def _check_same_network(config: Config, source: str) -> None:
    text = read_config_text(read_manifest(find_checkpoint(source, prefer_best=True)))
    trained = saved_config(text, source, trust=config, unused=("environment", "coordination", "model"))
    differences = [
        f"{setting} {shown(trained.value_at(setting))} (here {shown(config.value_at(setting))})"
        for setting in _NETWORK_SETTINGS
        if plain(trained.value_at(setting)) != plain(config.value_at(setting))
    ]
    if differences:
        raise CheckpointError(
            f"{source} was trained with {', '.join(differences)}. Use the same settings, or other agents"
        )


def _check_unchanged(config: Config, run: str) -> None:
    folder = find_run_directory(run)
    sessions = [] if folder is None else read_sessions(folder)
    digest = initial_provenance(config)[_DIGEST]
    if any(session.get(_DIGEST, digest) != digest for session in sessions):
        raise CheckpointError(f"{config.training.initial_checkpoint} has changed since the run started")
