"""The configuration with which a checkpoint's agents are evaluated or deployed."""

import re
from pathlib import Path
from typing import Any

from camac_dra.config.config_loader import ConfigLoader, Source, apply_overrides, build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.algorithms import AUCTION_PPO
from camac_dra.config.schema.scenarios import CURRENT_READING, OPTIONS, READING, TEST_OPTIONS
from camac_dra.models.checkpoints import find_checkpoint, read_config_text, read_manifest
from camac_dra.models.policy_loading import changed_overrides, saved_config
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.files import StrPath
from camac_dra.utils.imports import CODE_SETTINGS, with_code_paths


def keeps_stored_config(source: Source, size: str | None) -> bool:
    """Return whether a checkpoint's own configuration applies, given the user's ``source`` and ``size``."""
    return source is None and size is None


def checkpoint_and_config(
    path: StrPath, source: Source, overrides: dict[str, Any], size: str | None = None, *, trust: bool = False
) -> tuple[Path, Config]:
    """Return the best checkpoint at ``path``, and its stored configuration with ``overrides``.

    A ``source`` or ``size`` replaces the stored configuration, except for the agents' kind of actions and
    observations. An override of the environment's options also replaces the test's own value for that option.

    Raises:
        CheckpointError: there is no checkpoint, it names code that is not trusted, or it belongs to a
            customised environment and there is no ``source``.
        ConfigurationError: a setting is invalid, or affects only training.
    """
    overrides = with_code_paths(overrides)
    folder = find_checkpoint(path, prefer_best=True)
    manifest = read_manifest(folder)
    if manifest.custom_environment is not None and source is None:
        raise CheckpointError(
            f"{folder}: was trained on {manifest.custom_environment}, which a configuration cannot rebuild. "
            "Use Trainer.evaluate, or choose another problem with --config"
        )
    text = read_config_text(manifest)
    name = f"{folder}/config.yaml"
    changed = changed_overrides(text, name, overrides)
    _check_no_training_settings(changed)
    for section in (OPTIONS, TEST_OPTIONS):
        if f"{section}.orders" in changed:  # another table is read by today's rules
            overrides = {f"{section}.{READING}": CURRENT_READING, **overrides}

    def load_config(settings: dict[str, Any]) -> Config:
        if keeps_stored_config(source, size):
            return saved_config(text, name, settings, trust=trust)
        if not changed_overrides(text, name, {"training.algorithm": AUCTION_PPO}):
            settings = {"environment.action_type": "priority", **settings}  # keep the actions of training
        return build_config(source, settings, size)

    config = load_config(overrides)
    if config.model.bidding is not None:
        trained = saved_config(text, name, {"training.check_memory": False}, unused=CODE_SETTINGS).model
        bidding = trained.bidding or "queue"
        if trained.type == "market" and bidding != config.model.bidding:  # keep the observations of training
            config = load_config({**overrides, "model.bidding": bidding})
    asked_for = overrides if trust else changed_overrides(text, name, overrides)  # repeats only trust code
    return folder, _with_overridden_test(config, asked_for)


def _with_overridden_test(config: Config, overrides: dict[str, Any]) -> Config:
    """Apply the overrides of ``factory_options``, or of a scenario's options, to the test's options too."""
    given = apply_overrides({}, overrides).get("environment") or {}
    problem = config.environment
    if problem.test_options:
        test = _overridden(problem.test_options, given.get("factory_options"), given.get("test_options"))
        return config.with_value("environment.test_options", test)
    if "evaluation" in (options := problem.dynamics.options):
        own = (given.get("dynamics") or {}).get("options") or {}
        test = _overridden(options["evaluation"], own, own.get("evaluation"))
        return config.with_value("environment.dynamics.options", {**options, "evaluation": test})
    return config


def _overridden(test: dict[str, Any], general: Any, for_test: Any) -> dict[str, Any]:
    """Return the ``test``'s options with the ``general`` overrides, and then with those ``for_test``."""
    shadowed = {key: value for key, value in (general or {}).items() if key in test}
    return ConfigLoader.merge_configs(ConfigLoader.merge_configs(test, shadowed), for_test or {})


def _check_no_training_settings(overrides: dict[str, Any]) -> None:
    """Raise `ConfigurationError` if the command line overrides a setting that only affects training."""
    for name in overrides:
        if re.match(r"(model|training)\.(?!evaluation_|report$|check_memory$)", name):
            raise ConfigurationError(
                f"--{name}: is a training setting and has no effect on a trained policy. "
                "Remove it, or train a new policy with this setting"
            )
