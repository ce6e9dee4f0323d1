"""Replay learners: n-step transitions against a slow reference, update counts, and DQN's targets."""

from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.models.scaling import RunningMoments
from camac_dra.training.algorithms.learner import Fragment
from camac_dra.training.algorithms.transitions import n_step_transitions
from tests.training.small_algorithms import Make, learner_of
from tests.training.toy_environment import ToyVectorEnvironment


def transitions_by_hand(f: Fragment, n: int, gamma: float) -> dict[bytes, Any]:
    """Return each row's (discounted reward, discount, next observation), keyed by its observation."""
    finals = iter(f.final_observations)
    final_of = {(t, b): next(finals) for t, b in zip(*np.nonzero(f.done), strict=True)}
    results: dict[bytes, Any] = {}

    def complete(waiting: list[tuple[np.ndarray, float]], after: np.ndarray, ended: bool) -> None:
        total = sum(gamma**k * reward for k, (_, reward) in enumerate(waiting))
        discount = 0.0 if ended else gamma ** len(waiting)
        results[waiting.pop(0)[0].tobytes()] = (total, discount, after.astype(np.float32).tobytes())

    for b, i in np.ndindex(f.active.shape[1:]):
        waiting: list[tuple[np.ndarray, float]] = []
        for t in range(len(f.active)):
            if f.active[t, b, i]:
                if len(waiting) == n:  # n steps have passed, and the agent acts again
                    complete(waiting, f.observations[t, b, i], False)
                waiting.append((f.observations[t, b, i], f.rewards[t, b, i]))
            if f.terminated[t, b, i] or f.done[t, b]:
                after = final_of[t, b][i] if f.done[t, b] else f.observations[t + 1, b, i]
                while waiting:
                    complete(waiting, after, bool(f.terminated[t, b, i]))
        while waiting:
            complete(waiting, f.observations[-1, b, i], False)
    return results


@pytest.mark.parametrize("n", [1, 3])
def test_n_step_transitions_match_the_reference(make: Make, n: int) -> None:
    """Agents leave, come back and terminate; episodes end within fragments and span several."""
    algorithm = make({"absent": True, "terminate": True}, "dqn", fragment_length=21)
    for _ in range(2):
        fragment = algorithm.env_runner.sample()
        expected = transitions_by_hand(fragment, n, 0.9)
        results = n_step_transitions(fragment, slice(None), n, 0.9)
        assert len(results) == len(expected) == fragment.agent_steps
        for row, state in enumerate(results.states):
            total, discount, next_state = expected[state.tobytes()]
            assert results.rewards[row] == pytest.approx(total, abs=1e-5)
            assert results.discounts[row] == pytest.approx(discount, abs=1e-6)
            assert discount == 0.0 or results.next_states[row].tobytes() == next_state


class Masked(ToyVectorEnvironment):
    """Action 2 is possible in even steps only."""

    @property
    def action_masks(self) -> np.ndarray:
        masks = np.ones((*self.present.shape, 3), bool)
        masks[..., 2] = (self.clock % 2 == 0)[:, None]
        return masks


def test_dqn_respects_action_masks_and_stores_them_with_its_transitions(make: Make) -> None:
    algorithm = make({"length": 9}, "dqn", factory=Masked, num_envs=3, fragment_length=20, epsilon_end=1.0)
    fragment = algorithm.env_runner.sample()
    assert ((fragment.actions == 2) <= fragment.masks[:-1, ..., 2]).all()
    t = n_step_transitions(fragment, slice(None), 1, 0.9)
    lengths = 9 + t.next_states[:, 3]  # episode length of each row's environment
    step = np.round(t.next_states[:, 2] * lengths).astype(int)
    assert t.next_masks is not None
    assert np.array_equal(t.next_masks[:, 2], (step % 2 == 0) | (step == lengths))


def test_replay_buffer_of_a_policy_contains_only_transitions_of_its_own_agent(make: Make) -> None:
    algorithm = make({"absent": True, "length": 100}, "dqn", policies="per_agent")
    algorithm.train()
    for index, (policy, buffer) in enumerate(algorithm.learner.buffers.items()):  # type: ignore[attr-defined]
        assert policy == f"agent_{index}"
        states = buffer.draw(20).states
        assert (states[:, 6] == index).all()
        assert (states[:, 5] == 1).all()  # present


def test_number_of_updates_is_proportional_to_num_epochs(make: Make) -> None:
    algorithm = make(kind="dqn", batch_size=50, num_epochs=3)
    for _ in range(5):
        algorithm.train()
    assert algorithm.learner.updates == 5 * 120 * 3 // 50  # type: ignore[attr-defined]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env_steps", "times", "steps"),
    [(400, 8, 10), (4_000, 2, 12), (40_000, 1, 50)],  # one epoch gives 37, 375 and 3,750 updates
)
def test_short_run_uses_shorter_fragments_and_more_epochs(
    make: Make, env_steps: int, times: int, steps: int
) -> None:
    algorithm = make(kind="dqn", env_steps=env_steps, num_epochs=None, fragment_length=None)
    for _ in range(4):
        algorithm.train()
    assert algorithm.counters.env_steps == 4 * 4 * steps
    assert algorithm.learner.updates == 4 * 12 * steps * times // 32  # type: ignore[attr-defined]


# DQN's targets and loss


def test_dqn_targets_and_loss_match_hand_computed_values() -> None:
    """The second of the two rows is terminal, so its target is just its reward."""
    for double, best in ((True, 20.0), (False, 30.0)):
        learner: Any = learner_of("dqn", double=double, gamma=0.9)
        networks = learner.policies["shared"]
        online = torch.tensor([[1.0, 3.0, 2.0], [0.0, -1.0, -2.0]])
        networks.online.forward = lambda x, online=online: online
        networks.target.forward = lambda x: torch.tensor([[10.0, 20.0, 30.0], [4.0, 5.0, 6.0]])
        batch = {
            "states": torch.zeros(2, 7),
            "next_states": torch.zeros(2, 7),
            "actions": torch.tensor([2, 0]),
            "rewards": torch.tensor([1.0, -1.0]),
            "discounts": torch.tensor([0.5, 0.0]),
        }
        target = 1.0 + 0.5 * best
        assert learner.targets("shared", batch).tolist() == [target, -1.0]
        loss, metrics = learner.loss("shared", batch)
        assert loss.item() == pytest.approx(((target - 2.0 - 0.5) + 0.5) / 2)  # Huber loss
        assert metrics["td_error"].item() == pytest.approx((target - 2.0 + 1.0) / 2)
        possible = {**batch, "next_masks": torch.tensor([[True, False, False], [True, True, True]])}
        assert learner.targets("shared", possible).tolist() == [1.0 + 0.5 * 10.0, -1.0]


def test_factored_dqn_computes_a_target_per_component() -> None:
    """One row with two binary action components. The second component's action gap is 2."""
    learner: Any = learner_of("dqn", spaces.MultiDiscrete([2, 2]), factored_credit=True, double=False)
    networks = learner.policies["shared"]
    networks.online.forward = lambda x: torch.tensor([[1.0, 3.0, 2.0, 0.0]])
    networks.target.forward = lambda x: torch.tensor([[10.0, 20.0, 6.0, 4.0]])
    batch = {
        "states": torch.zeros(1, 7),
        "next_states": torch.zeros(1, 7),
        "actions": torch.tensor([[1, 1]]),
        "rewards": torch.tensor([[-8.0, -1.2]]),
        "discounts": torch.tensor([0.5]),
    }
    targets = learner.targets("shared", batch)
    assert targets.flatten().tolist() == pytest.approx([-8.0 + 0.5 * 20.0, -1.2 + 0.5 * 6.0 - 0.9 * 2.0])
    loss, _ = learner.loss("shared", batch)
    assert loss.item() == pytest.approx((0.5 + 0.0) / 2)  # Q-values 3 and 0, targets 2 and 0


@pytest.mark.parametrize("kind", ["dqn", "sac"])
def test_rescaling_returns_preserves_predictions(kind: str) -> None:
    from tests.training.small_algorithms import BOX

    learner: Any = learner_of(kind, BOX["action_space"] if kind == "sac" else None, normalize_returns=True)
    networks = learner.policies["shared"]
    x = torch.randn(5, 7)
    inputs = (x, torch.randn(5, 2)) if kind == "sac" else (x,)

    def predicted() -> list[torch.Tensor]:
        results = [network(*inputs) for network in (networks.online, networks.target)]
        flat = [torch.stack(q) if isinstance(q, tuple) else q for q in results]
        return [networks.return_scaler.to_returns(q) for q in flat]

    before = predicted()
    moments = RunningMoments(4.0, np.array([7.0]), np.array([36.0]))  # mean 7, deviation 3
    layers = [*learner.value_layers(networks.online), *learner.value_layers(networks.target)]
    networks.return_scaler.set_moments(moments, layers)
    assert (networks.return_scaler.mean.item(), networks.return_scaler.std.item()) == (7.0, 3.0)
    torch.testing.assert_close(predicted(), before)
