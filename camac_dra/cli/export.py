"""The ``export`` command."""

import argparse
from pathlib import Path
from typing import Any

from camac_dra.cli.options import POLICY, TRUST
from camac_dra.cli.session import local_path, prepare_session
from camac_dra.config.command_line import Command, check_no_settings, output_option
from camac_dra.utils.errors import ConfigurationError

OPTIONS = {
    "--checkpoint": {**POLICY["--checkpoint"], "required": True},
    "--output": output_option(
        "FILE.onnx",
        "Write this file. Agents with different policies or spaces get one each, named FILE.NAME.onnx.",
        required=True,
    ),
    "--action_mode": POLICY["--action_mode"],
}
_LISTED_AGENTS = 20


def _export(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    if Path(args.output).suffix != ".onnx":
        raise ConfigurationError(f"--output: must end in .onnx, got {args.output!r}")
    prepare_session(quiet=True)
    from camac_dra.models.checkpoints import checkpoint_name, find_checkpoint, read_config_text, read_manifest
    from camac_dra.models.export.files import export_policy
    from camac_dra.models.policy_loading import changed_overrides, load_policy, saved_config

    folder = find_checkpoint(local_path(args.checkpoint), prefer_best=True)
    text, name = read_config_text(read_manifest(folder)), checkpoint_name(folder)
    check_no_settings(args, changed_overrides(text, name, overrides))  # repeating a setting trusts its code
    config = saved_config(text, name, overrides, trust=args.trust, unused=("environment", "coordination"))
    policy = load_policy(folder, trust=args.trust or config)
    policy.action_mode = args.action_mode or policy.action_mode
    files = export_policy(policy, Path(args.output))
    print(f"Checkpoint:  {name}")
    for path, metadata in files.items():
        agents = metadata["agents"]
        rest = f", ... ({len(agents)} in all)" * (len(agents) > _LISTED_AGENTS)
        print(f"Exported:    {path}\n  agents     {', '.join(agents[:_LISTED_AGENTS])}{rest}")
        for kind in ("input", "output"):
            for tensor, description in metadata[f"{kind}s"].items():
                print(f"  {kind:<11}{tensor}: {description}")
    return 0


COMMAND = Command(
    _export, "Write a trained policy as an ONNX file, which runs without this package.", {**OPTIONS, **TRUST}
)
