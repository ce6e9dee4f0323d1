"""``--storage`` finds the stored runs of the shipped configurations.

``run_names.json`` has the name that ``--storage`` derives from each, with every default filled in. To add new
configurations and sizes, run ``python -m tests.released.test_shipped_configurations``.
"""

import json
import tempfile
from pathlib import Path

from camac_dra.config.config_file import read_config_file
from camac_dra.config.config_loader import SHIPPED, build_config
from camac_dra.training.persistence.storage import stored

RELEASED = Path(__file__).with_name("run_names.json")
TALKING_SHOP = {
    "environment.dynamics.options.shapes": [[10, 10], [14, 14], [18, 10], [28, 6]],
    "model.type": "boards",
    "model.message_size": 32,
    "model.hidden_sizes": [32, 64],
    "model.learning_rate": 0.008,
    "training.num_episodes": 8320,
    "training.total_envs": 64,
    "training.update_share": 1.0,
    "training.message_dropout": 0.0,
    "training.batch_size": 3072,
    "training.entropy_coeff": 0.06,
}
# The settings that a command had when its runs were stored, if they have been corrected since.
RELEASED_SETTINGS = {
    "simple_spread": {"environment.factory": "mpe2.simple_spread_v3.parallel_env"},
    "talking_shop": TALKING_SHOP,
    "talking_shop --size full": {
        **TALKING_SHOP,
        "model.max_mean_notes": 28,
        "training.num_episodes": 38400,
        "training.total_envs": 96,
        "training.batch_size": 4096,
        "training.evaluation_episodes": 128,
    },
    "iot --size full": {
        "model.learning_rate": 0.004,
        "training.switch_cost": 0.0,
        "training.num_episodes": 960,
        "training.total_envs": 32,
        "training.fragment_length": None,
        "training.batch_size": 2048,
        "training.num_epochs": None,
        "training.evaluation_interval": 20,
        "training.evaluation_episodes": 10,
    },
}


def run_names() -> dict[str, str | None]:
    names = {}
    with tempfile.TemporaryDirectory() as folder:
        for name, file in SHIPPED.items():
            data = read_config_file(file)[0]
            for size, preset in {None: {}, **data.get("sizes", {})}.items():
                command = f"{name} --size {size}" if size else name
                variants = {command: RELEASED_SETTINGS.get(command, {})}
                if (data | preset).get("rllib"):
                    variants[f"{command} --training.trainer rllib"] = {"training.trainer": "rllib"}
                for key, overrides in variants.items():
                    with stored(
                        build_config(name, {"training.name": None, **overrides}, size), folder
                    ) as run:
                        names[key] = run.config.training.name
    return names


def test_shipped_configurations_keep_the_names_of_their_runs() -> None:
    assert run_names() == json.loads(RELEASED.read_text())


if __name__ == "__main__":
    known = json.loads(RELEASED.read_text()) if RELEASED.exists() else {}
    RELEASED.write_text(json.dumps(run_names() | known, indent=1, sort_keys=True) + "\n")
