"""Ship a run's best agents with the package, so that ``--checkpoint builtin:NAME`` loads them.

Run ``python experiments/data/ship_agents.py RUN NAME``, and commit ``camac_dra/models/pretrained/NAME``. It
holds the weights that the agents act with, and their settings without the run's location.
"""

import argparse
import re
from dataclasses import replace
from pathlib import Path

from camac_dra.config.config_loader import as_portable_dict
from camac_dra.config.data_files import data_files
from camac_dra.config.schema import Config
from camac_dra.config.schema.yaml_format import dump_yaml
from camac_dra.models import checkpoints
from camac_dra.models.policy_loading import joint_policy, saved_config
from camac_dra.utils.errors import CamacError, ConfigurationError

LOCAL_SETTINGS = ("training.name", "training.output_dir", "training.initial_checkpoint")


def ship(run: Path, name: str) -> Path:
    """Write or replace the shipped checkpoint ``name``, and return its folder.

    Raises:
        CheckpointError: the run has no readable checkpoint, or names code to import.
        ConfigurationError: the name is invalid, or the run reads local files.
    """
    if not re.fullmatch(r"[a-z0-9_]+", name):
        raise ConfigurationError(f"NAME: must consist of a-z, 0-9 and underscores, got {name!r}")
    checkpoint = checkpoints.read_checkpoint(checkpoints.find_checkpoint(run, prefer_best=True), to_act=True)
    config = saved_config(checkpoint.config, str(run))
    if files := data_files(config):
        raise ConfigurationError(
            f"{run}: reads {files[0]}, which other machines lack. Train on generated or built-in data"
        )
    actors = joint_policy(config, checkpoint.team, checkpoint.weights).actors
    weights = {
        policy: actor.inference_weights()
        for policy, actor in zip(checkpoint.team.policies, actors, strict=True)
    }
    folder = checkpoints.SHIPPED_AGENTS / name
    shipped = replace(checkpoint, weights=weights, config=_portable_settings(config))
    checkpoints.write_checkpoint(folder, shipped, replace=True)
    return folder


def _portable_settings(config: Config) -> str:
    """Return the changed settings as YAML. Models that load a checkpoint need its whole model section."""
    for setting in LOCAL_SETTINGS:
        config = config.with_value(setting, config.default_at(setting))
    changed = as_portable_dict(config, changed_only=True)
    return dump_yaml(changed | {"model": as_portable_dict(config)["model"]})


def main() -> None:
    """Ship the run that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", metavar="RUN", type=Path, help="a run or a checkpoint")
    parser.add_argument("name", metavar="NAME", help="the name after builtin:")
    args = parser.parse_args()
    try:
        folder = ship(args.run, args.name)
    except CamacError as error:
        parser.error(str(error))
    print(f"Wrote {sum(file.stat().st_size for file in folder.iterdir()):,} bytes to {folder}")


if __name__ == "__main__":
    main()
