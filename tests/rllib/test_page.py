"""Tests that the code blocks in ``docs/rllib.md`` run unmodified, in order."""

import re
from pathlib import Path
from typing import Any

import pytest

from camac_dra.models import load_policy

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]

# These continue the page's scripts, with the names that it mentions only in its text.
MORE_SCRIPTS = (
    """
config = config.copy(copy_frozen=False).callbacks(
    partial(ConflictResolution, "examples.resolver.smallest_first")
)
""",
    """
from camac_dra.rllib import ObservationScaling, PPOArrays

problem = {"num_agents": 4, "max_episode_length": 50}
config = (
    PPOArrays()
    .environment(RLlibEnvironment, env_config=problem)
    .multi_agent(**policies(problem, "shared"))
    .rl_module(rl_module_spec=network_spec(type="examples.network.MyNetwork", options={"width": 256}))
    .callbacks([partial(ConflictResolution, "examples.resolver.smallest_first"), ObservationScaling])
    .env_runners(num_env_runners=0, num_envs_per_env_runner=16)
    .learners(num_learners=0)
    .training(train_batch_size_per_learner=3200, minibatch_size=800, num_epochs=4, vf_clip_param=float("inf"))
)
algorithm = config.build_algo()
result = algorithm.train()
""",
    """
from camac_dra.cluster.ray_session import ray_session

with ray_session(0, address="auto"):
    algorithm = config.build_algo()
    result = algorithm.train()
""",
    """
from camac_dra.rllib import save_policies

save_policies(algorithm, "trained_by_rllib")
""",
    """
from camac_dra.rllib import PPOAuctions

problem = {
    "dynamics": {"kind": "job_shop", "options": {"shapes": [[6, 6]]}},
    "mechanism": "highest_bid",
    "contention": 0.0,
    "holding_cost": 0.0,
    "action_type": "priority",
    "observation_type": "field",
}
config = (
    PPOAuctions()
    .environment(RLlibEnvironment, env_config=problem)
    .multi_agent(**policies(problem, "shared"))
    .rl_module(rl_module_spec=network_spec(type="examples.network.MyNetwork"))
    .callbacks([ConflictResolution, ObservationScaling])
    .env_runners(num_env_runners=0, num_envs_per_env_runner=64)
    .training(rollouts_per_problem=8, minibatch_size=1024, num_epochs=2, lr=0.005, gamma=1.0)
)
algorithm = config.build_algo()
result = algorithm.train()
""",
)


def test_rllib_docs_examples_run(
    ray_cluster: Any, root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    text = (root / "docs" / "rllib.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    assert len(blocks) == 2
    monkeypatch.chdir(tmp_path)
    namespace: dict[str, Any] = {"__name__": "__main__"}
    built = []
    for code in [*blocks, *MORE_SCRIPTS]:
        exec(code, namespace)
        built += [namespace["algorithm"]] if namespace.get("algorithm") not in (None, *built) else []
    for algorithm in built[1:]:  # the first script stops its own
        algorithm.stop()
    assert "gave_way" in capsys.readouterr().out
    assert load_policy(tmp_path / "from_script").act([1.0, 1.0], "station_0") in (0, 1)
    policy = load_policy(tmp_path / "trained_by_rllib", trust=True)
    assert policy.config is not None
    assert policy.config.environment.mechanism == "examples.resolver.smallest_first"
