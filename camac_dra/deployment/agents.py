"""The Python entry point that runs a user's subclass of `Agent` as Ray actors."""

from collections.abc import Callable, Mapping
from typing import Any

from camac_dra.cluster.ray_session import own_address
from camac_dra.config.config_loader import Source, build_config
from camac_dra.config.schema import HAS_AGENTS
from camac_dra.coordination.agent import Agent
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.deployment import Options
from camac_dra.deployment.runtime.report import Deployed
from camac_dra.models.checkpoint_config import checkpoint_and_config
from camac_dra.utils.calls import python_call
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import StrPath
from camac_dra.utils.imports import portable_path
from camac_dra.utils.run_scope import run_scope


@python_call()
@run_scope()
def deploy_agent(
    agent: str | Callable[..., Agent] | None,
    checkpoint: StrPath | None = None,
    *,
    config: Source = None,
    overrides: Mapping[str, Any] | None = None,
    steps: int | None = None,
    seed: int | None = None,
    agents_per_actor: int | None = None,
    action_mode: str | None = None,
    quorum: float = 0.5,
    plant: str | Callable[..., Any] | None = None,
    interval: float = 0.0,
    shadow: bool = False,
    chaos: str = "",
    address: str | None = None,
    log_dir: StrPath | None = None,
    trust: bool = False,
) -> Deployed:
    """Run a subclass of `Agent` in Ray actors, as ``deploy --agent`` does, and return the result.

    The other arguments are the options of ``deploy`` with the same names. The result has the ``summary``,
    the counts of incidents in ``problems``, and a ``text()`` for the terminal.

    Args:
        agent: the class, which may be defined in a script or notebook; its dotted path; or a
            `functools.partial` that gives it further arguments. With None, the trained policy acts alone.
        checkpoint: a run or checkpoint with the trained policy. With None, the agents have no model.
        config: a file, a built-in name, a dict or a `Config`; by default, the checkpoint's.
        overrides: settings by dotted path, such as ``{"coordination.protocol": "gossip"}``.
        log_dir: the folder for the decision log and TensorBoard's events; None writes nothing.

    Raises:
        ConfigurationError, CheckpointError: an argument is invalid, or the combination cannot work.
        FleetError: the agents' processes fail to start, for example because the constructor raises.
        AgentError: at the end, if an agent ever raised or returned an invalid action, or none ever decided.
        PlantError: the plant has failed for good.
        KeyboardInterrupt: Ctrl-C has stopped the deployment, after its current decision.
    """
    if agent is None and checkpoint is None:
        raise ConfigurationError("agent: is required without a checkpoint, got None")
    address = own_address(address)
    folder = None
    with HAS_AGENTS.set(agent is not None):
        if checkpoint is None:
            settings = build_config(config, overrides)
        else:
            folder, settings = checkpoint_and_config(checkpoint, config, dict(overrides or {}), trust=trust)
    options = Options(
        agents_per_actor, quorum, interval=interval, shadow=shadow, chaos=ChaosSpec.parse(chaos)
    )
    request = Request(
        folder,
        agent=agent,
        seed=seed,
        action_mode=action_mode,
        steps=steps,
        plant=portable_path(plant) if callable(plant) else plant,
        options=options,
        address=address,
        log_dir=log_dir,
        trust=trust,
    )
    deployed = deploy(settings, request)
    if deployed.failure is not None:
        raise deployed.failure
    if deployed.signal_number is not None:
        raise KeyboardInterrupt
    return deployed
