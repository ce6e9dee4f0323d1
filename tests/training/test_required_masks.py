"""A checkpoint remembers which agents had action masks in training, and they do not act without one."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.models import JointPolicy, load_policy
from camac_dra.models.policy_loading import make_actors
from camac_dra.models.team import PolicyMapping
from camac_dra.training.environments import check_training_setup, new_team
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError, ModelError
from camac_dra.utils.run_scope import run_scope
from tests.environment.third_party.test_answers import LINE, Scripted
from tests.training.test_third_party_training import third_party


class Late(Scripted):
    """Only ``b`` has a mask, and only in one step."""

    def __init__(self, step: int = 2) -> None:
        super().__init__({step: {"infos": {"b": {"action_mask": [0, 1]}}}})

    def close(self) -> None:
        pass


class Listing(Late):
    def __init__(self, given: list[int]) -> None:
        super().__init__()
        self.script = {2: {"infos": {"a": {"legal_actions": given}}}}


class Observed(Late):
    def __init__(self, key: str, step: int = 9) -> None:
        super().__init__(step)
        self.space = spaces.Dict({"position": LINE, key: spaces.MultiBinary(2)})


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{}, {"training__trainer": "rllib", "training__num_workers": 1}], ids=str
)
def test_an_agent_that_had_masks_needs_one(
    settings: dict[str, Any], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    if settings:
        request.getfixturevalue("ray_cluster")
    config = third_party(tmp_path, f"{__name__}.Late", 3, training__num_episodes=8, **settings)
    with Experiment.start(config) as experiment:
        experiment.train()
        policy = load_policy(experiment.best_checkpoint(), trust=True)
        assert not [name for name in experiment.loop.history.curves if "masked" in name]
    assert policy.act([0.0, 0.0], "a") in (0, 1)
    assert [policy.act([0.0, 0.0], "b", np.array(mask)) for mask in ([1, 0], [0, 1])] == [0, 1]
    with pytest.raises(ModelError, match="trained with action masks, so act needs one"):
        policy.act([0.0, 0.0], "b")
    with pytest.raises(ModelError, match="trained with action masks, so actions needs masks"):
        policy.actions(np.zeros((1, 2, 2)))


def test_flags_in_the_observation_mask_the_actions_of_a_policy(tmp_path: Path) -> None:
    options = {"key": "avail_actions"}
    config = third_party(tmp_path, f"{__name__}.Observed", 3, environment__factory_options=options)
    team = check_training_setup(config)
    policy = JointPolicy(make_actors(config, team)[0], team, config)
    observations = [{"position": [0.0, 0.0], "avail_actions": flags} for flags in ([1, 0], [0, 1])]
    assert [policy.act(observation, "a") for observation in observations] == [0, 1]


def test_an_entry_that_may_be_a_mask_in_the_observation_stops_only_a_new_run(tmp_path: Path) -> None:
    key = "mask"
    config = third_party(tmp_path, f"{__name__}.Observed", 3, environment__factory_options={"key": key})
    with pytest.raises(ConfigurationError, match=f"the entry '{key}', which would not mask any action"):
        check_training_setup(config)
    team = check_training_setup(config.with_value("environment.factory_options", {"key": key, "step": 0}))
    assert (team.masked_agents, team.environment_shape) == ({"b"}, (4,))
    assert check_training_setup(config, team).environment_shape == (4,)


@pytest.mark.parametrize(("given", "both"), [([0], {0, 1}), ([1, 1], {1})], ids=["lists", "flags"])
@run_scope()
def test_act_reads_a_mask_in_the_form_of_training(given, both, tmp_path: Path) -> None:
    config = third_party(tmp_path, f"{__name__}.Listing", 3, environment__factory_options={"given": given})
    team = PolicyMapping.from_description(new_team(config).to_description())
    policy = JointPolicy(make_actors(config, team)[0], team, config, "sampled")
    policy.seed(0)
    for mask, expected in (([0], {0}), ([1], {1}), ([0, 1], both), ([False, True], {1})):
        assert {policy.act([0.0, 0.0], "a", mask) for _ in range(20)} == expected
