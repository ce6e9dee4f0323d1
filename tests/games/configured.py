"""Configurations for environments defined in code, such as matrix games and toy problems."""

from typing import Any

from camac_dra.config.schema import Config


def configured(kind: str, env_steps: int, **settings: Any) -> Config:
    """Return a configuration that trains for ``env_steps`` steps, summed over all environments.

    ``settings`` are keys of the ``model`` and ``training`` sections; values are not validated. By default,
    observations and returns are not normalized and the learning rate is constant.
    """
    plain = {
        "learning_rate_schedule": "constant",
        "normalize_observations": False,
        "normalize_returns": False,
    }
    config = Config().with_value("model.type", kind).with_value("environment.max_episode_length", 1)
    for name, value in {"num_episodes": env_steps, **plain, **settings}.items():
        section = "model" if hasattr(config.model, name) else "training"
        assert hasattr(getattr(config, section), name), name
        config = config.with_value(f"{section}.{name}", value)
    return config
