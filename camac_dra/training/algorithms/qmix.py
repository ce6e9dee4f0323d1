"""QMIX (Rashid et al. 2018): the team's Q-value is a monotonic, state-dependent mix of the agents'."""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import torch
from torch import nn
from torch.nn import functional

from camac_dra.config.schema import Config
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.layers import MLP, linear
from camac_dra.models.scaling import ObservationScaler, RunningMoments
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.dqn import QNetworks
from camac_dra.training.algorithms.learner import Batch, Fragment, as_tensor
from camac_dra.training.algorithms.vdn import VDN
from camac_dra.utils.errors import CapabilityError

MIXING_UNITS = 32
HYPERNETWORK_UNITS = 64
INITIAL_GAIN = 0.1  # of the hypernetworks' outputs, so that the mixer starts with a slope near 1


class Mixer(nn.Module):
    """A network with one hidden layer, whose non-negative weights a hypernetwork computes from the state."""

    def __init__(self, state_size: int, num_agents: int, generator: torch.Generator) -> None:
        super().__init__()
        self.torso = MLP(state_size, [HYPERNETWORK_UNITS], "relu", generator)
        self.hidden_weights = linear(HYPERNETWORK_UNITS, num_agents * MIXING_UNITS, INITIAL_GAIN, generator)
        self.hidden_biases = linear(HYPERNETWORK_UNITS, MIXING_UNITS, INITIAL_GAIN, generator)
        self.output_weights = linear(HYPERNETWORK_UNITS, MIXING_UNITS, INITIAL_GAIN, generator)
        self.output_bias = linear(HYPERNETWORK_UNITS, 1, INITIAL_GAIN, generator)
        nn.init.constant_(self.hidden_weights.bias, 1.0 / num_agents)  # start near VDN's mean
        nn.init.constant_(self.output_weights.bias, 1.0 / MIXING_UNITS)

    def forward(self, values: torch.Tensor, states: torch.Tensor) -> torch.Tensor:
        """Map the agents' values (rows, N) and the states (rows, S) to the team's values (rows,)."""
        features = self.torso(states)
        weights = self.hidden_weights(features).abs().unflatten(1, (-1, MIXING_UNITS))  # (rows, N, H)
        hidden = functional.elu((values[..., None] * weights).sum(1) + self.hidden_biases(features))
        return (hidden * self.output_weights(features).abs()).sum(1) + self.output_bias(features)[:, 0]


class MixedQNetworks(QNetworks):
    """The agents' Q-networks, the online and target mixers, and the scaler of the environment's state."""

    def __init__(self, agents: QNetworks, mixer: Mixer, state_scaler: ObservationScaler | None) -> None:
        super().__init__(
            agents.online, agents.target, agents.head, agents.observation_scaler, agents.return_scaler
        )
        self.mixer = mixer
        self.target_mixer = copy.deepcopy(mixer).requires_grad_(False)
        self.state_scaler = state_scaler


class QMIX(VDN):
    """`VDN` with a `Mixer` in place of the sum. The mixer is needed only in training.

    The mixer reads the environment's ``state()`` or, if there is none, the observations of all present
    agents. It also sees which agents are present. The value of an absent agent counts as 0.
    """

    uses_global_state = True
    policies: dict[str, MixedQNetworks]  # type: ignore[assignment]

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, MixedQNetworks] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones.

        Raises:
            CapabilityError: the agents observe pictures, and the environment has no smaller state.
        """
        if team.picture is not None and not 0 < team.state_size < team.picture.size:
            raise CapabilityError(
                "model.type: 'qmix' needs a state() smaller than the agents' pictures. Use vdn, or set "
                "model.convolution to false if they are small"
            )
        super().__init__(config, team, policies)
        self._state_moments = RunningMoments.empty(team.state_size)

    def make_policy(self, generator: torch.Generator) -> MixedQNetworks:
        """Create the Q-networks and the mixers."""
        agents = super().make_policy(generator)
        count = self.agents_per_transition
        size = self.team.state_size
        scaler = ObservationScaler(size) if size and self.config.training.normalize_observations else None
        mixer = Mixer((size or count * agents.online.input_size) + count, count, generator)
        return MixedQNetworks(agents, mixer, scaler)

    def mix(self, networks: QNetworks, values: torch.Tensor, batch: Batch, *, target: bool) -> torch.Tensor:
        """Combine the agents' values (rows, N) into the team's (rows,) with the target or online mixer."""
        assert isinstance(networks, MixedQNetworks)
        prefix = "next_" if target else ""
        active = batch[f"{prefix}active"]  # (rows, N)
        states = batch.get(f"{prefix}global_states")
        if states is None:
            observations = networks.scaled(batch[f"{prefix}states"]).unflatten(0, active.shape)
            states = (observations * active[..., None]).flatten(1)
        elif networks.state_scaler is not None:
            states = networks.state_scaler(states)
        mixer = networks.target_mixer if target else networks.mixer
        return mixer(torch.where(active, values, 0.0), torch.cat([states, active], dim=1))

    def scale_observations(self, fragments: list[Fragment]) -> None:
        """Update the scalers of the observations and of the environment's state."""
        super().scale_observations(fragments)
        (networks,) = self.policies.values()
        if networks.state_scaler is None:
            return
        for fragment in fragments:
            assert fragment.global_states is not None
            states = as_tensor(fragment.global_states[:-1]).flatten(0, 1)
            self._state_moments = self._state_moments.merge(RunningMoments.of(states))
        networks.state_scaler.set_moments(self._state_moments)

    def output_layers(self, policy: Any) -> list[list[nn.Linear]]:
        """Return the last layers of both mixers, since the agents' own values are not returns."""
        return [[mixer.output_weights, mixer.output_bias] for mixer in (policy.mixer, policy.target_mixer)]

    @torch.no_grad()
    def update_targets(self, rate: float) -> None:
        """Move the target network and the target mixer towards the online ones by the fraction ``rate``."""
        super().update_targets(rate)
        (networks,) = self.policies.values()
        torch._foreach_lerp_(
            list(networks.target_mixer.parameters()), list(networks.mixer.parameters()), rate
        )

    def start_from(self, weights: Mapping[str, Mapping[str, torch.Tensor]]) -> None:
        """Also continue the statistics of the environment's state, which only the mixer reads."""
        super().start_from(weights)
        (networks,) = self.policies.values()
        if networks.state_scaler is not None:
            self._state_moments = networks.state_scaler.moments()

    def get_state(self, policies: Sequence[str] | None = None) -> dict[str, Any]:
        """Return a copy of the learner's state, including the statistics of the environment's state."""
        return {**super().get_state(policies), "state_moments": to_plain(asdict(self._state_moments))}

    def set_state(self, state: dict[str, Any], env_steps: int) -> None:
        """Restore a state from `get_state`."""
        super().set_state(state, env_steps)
        self._state_moments = RunningMoments(**tensors_to_arrays(state["state_moments"]))
