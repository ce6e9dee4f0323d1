"""RLlib's own PPO with the settings of one of our configurations, and none of our code in its loop."""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import torch
from ray.rllib.algorithms.ppo import PPOConfig

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema import Config


def train_stock_ppo(config: Config) -> tuple[list[Callable[..., Any]], int]:
    """Train a shared policy. Return its most likely and its sampled actions as baselines, and the steps."""
    problem, model, training = config.environment, config.model, config.training
    assert problem.factory
    assert training.total_envs
    assert training.fragment_length
    torch.set_num_threads(1)
    steps = training.num_episodes * problem.max_episode_length
    network = {
        "fcnet_hiddens": list(model.hidden_sizes),
        "fcnet_activation": model.activation,
        "vf_share_layers": False,
    }
    algorithm = (
        PPOConfig()
        .environment(import_callable(problem.factory, "environment.factory"))
        .debugging(seed=(training.seed + 1) * training.total_envs)  # instance i gets this seed + i
        .multi_agent(policies={"shared"}, policy_mapping_fn=lambda *_, **__: "shared")
        .env_runners(num_env_runners=0, num_envs_per_env_runner=training.total_envs)
        .rl_module(model_config=network)
        .training(
            train_batch_size_per_learner=training.total_envs * training.fragment_length,
            minibatch_size=training.batch_size,
            num_epochs=training.num_epochs,
            lr=[[0, model.learning_rate], [steps, 0]],
            entropy_coeff=[[0, training.entropy_coeff], [steps, training.entropy_coeff_end]],
            gamma=model.gamma,
            lambda_=training.gae_lambda,
            clip_param=training.clip_param,
            grad_clip=training.grad_clip,
            use_kl_loss=False,
            vf_clip_param=float("inf"),
        )
        .build_algo()
    )
    sampled = 0
    while sampled < steps:
        sampled = int(algorithm.train()["env_runners"]["num_env_steps_sampled_lifetime"])
    module = algorithm.get_module("shared")
    algorithm.stop()

    def act(sample: bool, env: Any, observations: dict[Any, np.ndarray]) -> dict[Any, int]:
        batch = {"obs": torch.as_tensor(np.stack(list(observations.values())))}
        logits = module.forward_inference(batch)["action_dist_inputs"]
        actions = torch.distributions.Categorical(logits=logits).sample() if sample else logits.argmax(1)
        return dict(zip(observations, actions.tolist(), strict=True))

    return [partial(act, False), partial(act, True)], sampled
