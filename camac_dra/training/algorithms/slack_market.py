"""Trains agents whose bids depend on slack, which is the time left until a deadline.

Each network learns to predict the cost of postponing work (the waiting cost). The regression targets are
computed in hindsight, from the prices in finished episodes.

Axes: T steps, B parallel environments, N agents, R resources, C columns, Q sequences.
"""

import math
from collections.abc import Iterator

import torch

from camac_dra.config.requirements import envs_per_worker
from camac_dra.config.schema import Config
from camac_dra.environment.observations.slack import NUM_COLUMNS, SlackFeature
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.networks.slack import SlackNetwork
from camac_dra.training.algorithms.batches import concatenate
from camac_dra.training.algorithms.hindsight import ObservationHistory, compute_hindsight, squared_error
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics, as_tensor

_MINIBATCHES = 20  # per epoch, regardless of the number of agents, since they all see similar prices
_MAX_ROWS = 16_384  # per epoch and policy
_NUM_ENVS = 8
_MAX_CLOCK_SHIFT = 2.0 * math.pi / 12.0  # two hours, as an angle


class SlackMarket(Learner[Actor]):
    """Learns the cost of postponing work, by approximate policy iteration.

    Each epoch recomputes the regression targets from the recorded episodes, using the current network.
    """

    sharing = "experience"
    whole_episodes = True
    on_gpu = False
    reads_rewards = False
    default_num_epochs = 3

    def make_policy(self, generator: torch.Generator) -> Actor:
        """Return the bidding network."""
        return make_actor(self.config, self.team, generator)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the environments per worker (by default, fewer in large problems) and the episode length."""
        problem = config.environment
        default = max(1, min(_NUM_ENVS, 2_000 // (problem.num_agents * problem.num_resources)))
        return envs_per_worker(config, default), problem.max_episode_length

    @classmethod
    def stored_features(cls, config: Config) -> slice:
        """Leave out the queue, whose size grows with the patience, and on which no waiting cost depends.

        A subclass may read it, and gets whole observations.
        """
        return slice(NUM_COLUMNS * config.environment.num_resources if cls is SlackMarket else None)

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Train each policy on its agents' observations from the completed episodes."""
        finished = self.complete_fragments(fragments)
        sampled = {name: {"observed": self._sequences(name, finished)} for name in self.policies if finished}
        sequences = {
            name: concatenate(parts)["observed"] for name, parts in self.peers.route_rows(sampled).items()
        }
        if self.env_steps == 0 and self.config.training.rescaled_features == "all":
            for name, observed in sequences.items():
                tariff = self.peers.average(observed[..., SlackFeature.TARIFF].abs().mean(), len(observed))
                self.policies[name].torso.price_scale.fill_(tariff if tariff > 0.0 else 1.0)
        return self.update(self._minibatches(sequences), env_steps)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared error of the network's predictions of the cost of postponing work."""
        error = squared_error(self.policies[name].torso, batch["columns"][None], batch["targets"][None])
        return error.mean(), {"waiting_cost": batch["targets"].mean()}

    def _sequences(self, name: str, fragments: list[Fragment]) -> torch.Tensor:
        """Return a policy's observed features (Q, T + 1, C), a sequence per episode, agent and resource."""
        network: SlackNetwork = self.policies[name].torso
        parts = []
        for fragment in fragments:
            episodes = torch.cat(
                [as_tensor(fragment.observations[:-1]), as_tensor(fragment.final_observations)[None]]
            )
            tables = network.tables(episodes[:, :, self.team.members(name)])  # (T + 1, B, N, R, C)
            parts.append(tables.flatten(1, 3).transpose(0, 1))
        return torch.cat(parts)

    def _minibatches(self, sequences: dict[str, torch.Tensor]) -> Iterator[dict[str, Batch]]:
        """Yield the minibatches of all epochs. Each item maps policy names to minibatches."""
        size = (math.ceil(self.config.training.batch_size / self.peers.replicas),)
        for _ in range(self.num_epochs):
            batches = {name: self._compute_targets(name, observed) for name, observed in sequences.items()}
            for _ in range(_MINIBATCHES):
                minibatch = {}
                for name, batch in batches.items():
                    if len(batch["targets"]):  # episodes of one step have none
                        rows = torch.randint(len(batch["targets"]), size, generator=self.generator)
                        minibatch[name] = {key: column[rows] for key, column in batch.items()}
                yield minibatch

    def _compute_targets(self, name: str, observed: torch.Tensor) -> Batch:
        """Return inputs and regression targets from a random subset of the ``observed`` (Q, T + 1, C)."""
        count = max(1, _MAX_ROWS // self.peers.replicas // observed.shape[1])
        chosen = torch.randperm(len(observed), generator=self.generator)[:count]
        history = ObservationHistory.of(observed[None, chosen])
        hindsight = compute_hindsight(self.policies[name].torso, history)
        columns = history.columns[hindsight.known]
        # Cheap hours move with the seasons, so the network should not rely on the exact time of day.
        angles = _MAX_CLOCK_SHIFT * (2.0 * torch.rand(len(columns), generator=self.generator) - 1.0)
        return {"columns": shift_clock(columns, angles), "targets": hindsight.targets[hindsight.known]}


def shift_clock(columns: torch.Tensor, angles: torch.Tensor) -> torch.Tensor:
    """Return the observation columns (rows, C) with the time of day advanced by ``angles`` (rows,).

    The angles are in radians, and a full day corresponds to 2 pi.
    """
    shifted = columns.clone()
    for harmonic, first in enumerate((SlackFeature.CLOCK, SlackFeature.CLOCK + 2), 1):
        sine = columns[:, first]
        cosine = columns[:, first + 1]
        turn = harmonic * angles
        shifted[:, first] = sine * turn.cos() + cosine * turn.sin()
        shifted[:, first + 1] = cosine * turn.cos() - sine * turn.sin()
    return shifted
