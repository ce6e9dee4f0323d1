"""The shops' episodes on the list of bids equal those of the general step, which runs all custom code."""

import numpy as np
import pytest
import torch
from ray.rllib.callbacks.callbacks import RLlibCallback

from camac_dra.config.config_loader import build_config
from camac_dra.environment.allocation.serving import highest_bid
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.scenarios.job_shop.listed_auctions import can_list_bids
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.environment.vector_environment import UnobservedEnvironment, VectorEnvironment
from camac_dra.rllib import PPOAuctions, RLlibEnvironment, auction_runner, network_spec, policies
from camac_dra.rllib.auction_runner import AuctionEnvRunner

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
OPTIONS = "environment.dynamics.options"
SMALL = {
    "job_shop": {f"{OPTIONS}.shapes": [[7, 4], [3, 5], [1, 2]]},
    "talking_shop": {f"{OPTIONS}.shapes": [[7, 4], [3, 5]]},
    "order_book": {f"{OPTIONS}.sizes": [60, 15, 1]},
}


def configuration(name, changes=()):
    return build_config(name, SMALL[name] | dict(changes))


def environment(config):
    env = VectorEnvironment(config.environment, 4, 0)
    env.rewarder.credit = "individual"
    env.whole_episodes = True
    env.reset()
    return env


def sampled(config, *, explore=True, ties=False, prepare=lambda env: None):
    """Return the samples of two batches of episodes, and everything that a callback sees of them."""
    seen = []

    class Watcher(RLlibCallback):
        def on_episode_end(self, *, episode, env, env_index, **kwargs):
            own = env.envs[env_index]
            rewards = episode.get_rewards()
            seen.append((own.episode_measures, own.gave_way.tolist(), rewards, episode.steps, len(episode)))
            seen.append([schedule.spans.tolist() for schedule in env.core.schedules])

    problem = config.environment.model_dump(exclude_unset=True)
    network = network_spec(type=config.model.type, hidden_sizes=[8])
    settings = (
        PPOAuctions()
        .environment(RLlibEnvironment, env_config=problem)
        .multi_agent(**policies(problem))
        .rl_module(rl_module_spec=network)
        .callbacks(Watcher)
        .env_runners(num_env_runners=0, num_envs_per_env_runner=24)
        .training(gamma=0.9, rollouts_per_problem=4, message_dropout=config.training.message_dropout)
        .fault_tolerance(restart_failed_sub_environments=True)
        .debugging(seed=0)
    )
    torch.manual_seed(0)
    runner = AuctionEnvRunner(config=settings)
    for weight in next(iter(runner.module.values())).parameters() if ties else ():
        weight.data.zero_()
    prepare(runner.env)
    batches = runner.sample(num_episodes=48, explore=explore)
    runner.stop()
    return [(batch.columns, batch.step_rows) for batch in batches], seen


@pytest.mark.parametrize("name", SMALL)
@pytest.mark.parametrize(
    ("changes", "how"),
    [
        ({}, {}),
        ({f"{OPTIONS}.sigma": 0.5, "environment.loss_cost": 2.5}, {}),
        ({}, {"explore": False, "ties": True}),
    ],
    ids=["plain", "uncertain", "ties"],
)
def test_both_routes_give_the_same_samples_rewards_and_metrics(monkeypatch, name, changes, how):
    config = configuration(name, changes)
    with monkeypatch.context() as patch:
        patch.setattr(AuctionEnvRunner, "_play_padded", lambda *_: pytest.fail("took the general step"))
        listed = sampled(config, **how)
    monkeypatch.setattr(auction_runner, "can_list_bids", lambda _: False)
    padded = sampled(config, **how)
    assert len(padded[1]) == 2 * 48
    np.testing.assert_equal(listed, padded)


class Blind(JobShop):
    def features(self, state):
        return 0.0 * super().features(state)


class Forgiving(OrderBook):
    def settle(self, world, draw, grants):
        world, outcome = super().settle(world, draw, grants)
        outcome.lost = 0.0 * outcome.lost
        return world, outcome


def lowest_bid(requests, capacity, groups, *, most, **_):
    return highest_bid(np.where(requests > 0.0, 1.1 * most - requests, 0.0), capacity, groups, most=most)


def one_point(agent_id, allocation, resources):
    return 1.0


def test_subclass_decides_the_observations():
    batches, _ = sampled(configuration("job_shop", {"environment.dynamics.kind": f"{__name__}.Blind"}))
    observations = batches[0][0]["obs"]
    assert len(observations)
    assert not observations.any()


def test_subclass_that_overrides_only_settle_decides_the_rewards():
    config = configuration("order_book", {"environment.dynamics.kind": f"{__name__}.Forgiving"})
    measures = sampled(config)[1][::2]
    assert any(each["tardiness"] for each, *_ in measures)
    assert not any(each["reward"] for each, *_ in measures)


@pytest.mark.parametrize("name", SMALL)
@pytest.mark.parametrize(
    "changes",
    [
        {"environment.mechanism": f"{__name__}.lowest_bid"},
        {"environment.reward_fn": f"{__name__}.one_point"},
        {"environment.reward_function": "fairness"},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_other_resolver_or_reward_takes_the_general_step(name, changes):
    assert can_list_bids(environment(configuration(name)))
    assert not can_list_bids(environment(configuration(name, changes)))


@pytest.mark.parametrize(
    "change",
    [
        lambda env: env.set_mechanism(lowest_bid),
        lambda env: setattr(env, "switch_cost", 0.1),
        lambda env: setattr(env, "agreement", lambda *_: None),
        lambda env: setattr(env.rewarder, "credit", "team"),
        lambda env: (env.set_deferral_price(0.5), env.reset()),
        lambda env: setattr(env, "step", env.step),
        lambda env: setattr(env.dynamics, "settle", env.dynamics.settle),
        lambda env: setattr(env.rewarder, "rewards", env.rewarder.rewards),
        lambda env: setattr(env, "episode_length", 20),
        lambda env: setattr(env, "whole_episodes", False),
        lambda env: setattr(env.rewarder, "__class__", type("Own", (type(env.rewarder),), {})),
        lambda env: setattr(env, "__class__", UnobservedEnvironment),
        lambda env: setattr(env, "__class__", type("Own", (VectorEnvironment,), {})),
    ],
)
def test_change_by_a_callback_takes_the_general_step(change):
    env = environment(configuration("job_shop"))
    change(env)
    assert not can_list_bids(env)


@pytest.mark.parametrize(("kind", "method"), [(JobShop, "settle"), (VectorEnvironment, "step")])
def test_method_that_is_replaced_on_the_class_takes_the_general_step(monkeypatch, kind, method):
    env = environment(configuration("job_shop"))
    monkeypatch.setattr(kind, method, lambda *_: None)
    assert not can_list_bids(env)


def test_wrapper_around_the_runners_step_sees_every_bid():
    counts = []

    def wrap(env):
        step = env.step
        env.step = lambda actions: (counts.append(np.count_nonzero(actions)), step(actions))[1]

    batches, _ = sampled(configuration("job_shop"), prepare=wrap)
    assert sum(counts) >= sum(len(columns["obs"]) for columns, _ in batches) > 0


@pytest.mark.parametrize(
    "function", ["dynamics.run_in_place", "listed_auctions.end_episodes"], ids=["in a step", "at the end"]
)
def test_failed_shop_is_restarted(monkeypatch, caplog, function):
    def fail_once(*_, **__):
        monkeypatch.undo()
        raise RuntimeError("a passing fault")

    monkeypatch.setattr(f"camac_dra.environment.scenarios.job_shop.{function}", fail_once)
    assert len(sampled(configuration("job_shop"))[0]) == 2
    assert "an environment failed" in caplog.text
