"""Learners that exchange gradients, rows or scores. They run in threads, and are connected by real groups."""

import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.training.distributed.connections import (
    INTERFACE_VARIABLE,
    exchange,
    listening_address,
    open_listener,
)
from camac_dra.training.distributed.group import Group, Membership
from camac_dra.training.distributed.sharing import make_peers
from camac_dra.training.distributed.worker import weights_checksum
from camac_dra.training.environments import vector_factory
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.sampling import EnvRunner
from camac_dra.utils.errors import ConfigurationError, PeerLostError
from camac_dra.utils.time_limit import time_limit
from tests.training.small_algorithms import config_of
from tests.training.toy_environment import ToyVectorEnvironment

TOY = partial(ToyVectorEnvironment, absent=True, terminate=True)
# With one minibatch per epoch, the order of the rows does not matter. SGD shows the gradient's scale.
FULL_BATCH = {
    "batch_size": 10**6,
    "optimizer": "sgd",
    "grad_clip": None,
    "learning_rate": 0.05,
    "normalize_observations": True,
    "normalize_returns": True,
}


@pytest.fixture(autouse=True)
def _no_chosen_interface(monkeypatch):
    monkeypatch.delenv(INTERFACE_VARIABLE, raising=False)


@contextmanager
def invited(size, timeout=60.0):
    """Yield the membership of a new group, and its members' listeners."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(open_listener("127.0.0.1")) for _ in range(size)]
        addresses = tuple(listener.getsockname() for listener in listeners)
        yield Membership(tuple(range(1, size + 1)), addresses, timeout), listeners


def in_group(size, function, timeout=60.0):
    """Return the results of ``function(group)`` in every member of a new group."""

    def member(index):
        with closing(Group(membership, index, listeners[index - 1])) as group:
            return function(group)

    with invited(size, timeout) as (membership, listeners), ThreadPoolExecutor(size) as pool:
        return list(pool.map(member, membership.workers))


def make_learner(config, factory):
    team = PolicyMapping.of(factory(1, 0), config.training.policies)
    return learner_class_for(config)(config, team)


def sample(config, factory, learner, worker_index):
    actors = [copy_to_cpu(policy) for policy in learner.policies.values()]
    runner = EnvRunner(config, factory, type(learner), learner.team, actors, worker_index)
    runner.set_weights(learner.inference_weights(), Counters())
    return runner.sample()


def learn_together(learners, fragments, seconds=None):
    """Train each learner on its own fragment, within its own time limit, and return their metrics."""

    def learn(group):
        learner = learners[group.rank]
        learner.peers = make_peers(learner, group)
        with time_limit(seconds[group.rank] if seconds else float("inf")):
            return learner.learn([fragments[group.rank]], 100)

    return in_group(len(learners), learn)


def assert_close_to(reference, learners):
    for learner in learners:
        for name in filter(learner.peers.owns, learner.policies):
            expected = reference.policies[name].state_dict()
            torch.testing.assert_close(learner.policies[name].state_dict(), expected, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("policies", ["shared", "per_agent"])
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("actor_critic", {}),
        ("actor_critic", {"critic": "centralized"}),
        ("policy_gradient", {}),
        ("recurrent", {}),
    ],
)
def test_workers_with_unequal_rows_take_the_steps_of_one_learner(kind, settings, policies):
    config = config_of(kind, policies=policies, **FULL_BATCH, **settings)
    alone, *learners = (make_learner(config, TOY) for _ in range(3))
    short = config.with_value("training.num_envs", 1).with_value("training.fragment_length", 6)
    fragments = [sample(config, TOY, alone, 1), sample(short, TOY, alone, 2)]
    before = weights_checksum(alone)
    alone.learn(fragments, 100)
    learn_together(learners, fragments)
    assert weights_checksum(alone) != before
    assert_close_to(alone, learners)


def test_a_transposed_parameter_is_updated_and_restored_like_any_other():
    config = config_of(**FULL_BATCH)
    alone, *learners = (make_learner(config, TOY) for _ in range(3))
    for learner in learners:
        weight = learner.policies["shared"].output.weight
        weight.data = weight.data.t().contiguous().t()
    fragments = [sample(config, TOY, alone, index) for index in (1, 2)]
    for _ in range(2):
        alone.learn(fragments, 100)
        learn_together(learners, fragments)
        assert_close_to(alone, learners)
        for learner in learners:
            learner.set_state(to_plain(tensors_to_arrays(learner.get_state())), 100)


@pytest.mark.slow
def test_each_policy_is_trained_by_exactly_one_owner():
    config = config_of(policies="per_agent")
    learners = [make_learner(config, TOY) for _ in range(4)]  # one more than there are policies
    metrics = learn_together(learners, [sample(config, TOY, learners[0], k + 1) for k in range(4)])
    assert [list(each) for each in metrics] == [["agent_0"], ["agent_1"], ["agent_2"], []]
    assert weights_checksum(learners[3]) == weights_checksum(make_learner(config, TOY))


@pytest.mark.parametrize("kind", ["actor_critic", "recurrent"])
def test_a_replica_without_rows_keeps_up_with_its_peer(kind):
    config = config_of(kind, normalize_observations=True, normalize_returns=True)
    learners = [make_learner(config, TOY) for _ in range(2)]
    fragment = sample(config, TOY, learners[0], 1)
    before = weights_checksum(learners[0])
    learn_together(learners, [fragment, replace(fragment, active=np.zeros_like(fragment.active))])
    assert weights_checksum(learners[0]) == weights_checksum(learners[1]) != before


def test_all_replicas_stop_at_the_time_limit_of_one():
    config = config_of()
    learners = [make_learner(config, TOY) for _ in range(2)]
    fragments = [sample(config, TOY, learners[0], index) for index in (1, 2)]
    learn_together(learners, fragments, seconds=[float("inf"), 0.0])
    assert [int(each.optimizers["shared"].state_dict()["state"][0]["step"]) for each in learners] == [1, 1]
    assert weights_checksum(learners[0]) == weights_checksum(learners[1])


def shipped(name, size=None):
    small = {"environment.max_episode_length": 12, "training.num_envs": 2, "training.batch_size": 64}
    small |= {"training.num_epochs": 1}
    design = {"model.bidding": "slack"} if name == "gpu_carbon" else {}  # forecasters have no replicas
    config = build_config(name, small | design, size, refuse_unused="none")
    return config, vector_factory(config)


def test_evolution_takes_the_step_of_one_learner():
    config, factory = shipped("evolution")
    alone, *learners = (make_learner(config, factory) for _ in range(3))
    fragments = [sample(config, factory, alone, index) for index in (1, 2)]
    alone.learn(fragments, 100)
    learn_together(learners, fragments)
    assert_close_to(alone, learners)
    assert weights_checksum(learners[0]) == weights_checksum(learners[1])


@pytest.mark.slow
@pytest.mark.parametrize(("name", "size"), [("market", None), ("gpu_carbon", None), ("cloud", "auction")])
def test_bidding_replicas_stay_equal(name, size):
    config, factory = shipped(name, size)
    learners = [make_learner(config, factory) for _ in range(2)]
    before = weights_checksum(learners[0])
    for iteration in range(2):
        learn_together(learners, [sample(config, factory, learners[0], 2 * iteration + k) for k in (1, 2)])
    assert weights_checksum(learners[0]) == weights_checksum(learners[1]) != before


@pytest.mark.slow
def test_members_fail_when_a_peer_leaves_or_stays_silent():
    def leave_early(group):
        if group.rank:
            group.all_reduce(torch.zeros(1))

    with pytest.raises(PeerLostError, match="by peer"):
        in_group(2, leave_early)
    with invited(2, 0.5) as (membership, listeners), pytest.raises(PeerLostError, match="timeout"):
        Group(membership, 1, listeners[0])


@pytest.mark.parametrize("closed", [socket.SHUT_WR, socket.SHUT_RDWR])
def test_closed_connection_is_reported_alike_when_receiving_and_sending(closed):
    own, peer = socket.socketpair()
    with own, peer:
        peer.shutdown(closed)
        with pytest.raises(ConnectionError, match="by peer"):
            exchange({own: np.zeros(1, np.uint8)}, 1.0)


def test_a_connected_peer_that_stays_silent_causes_a_timeout():
    failed = threading.Event()

    def stay_silent(group):
        if group.rank:
            assert failed.wait(60.0)
            return
        group._timeout = 0.05  # the time to connect stays generous
        with pytest.raises(PeerLostError, match="timeout"):
            group.all_reduce(torch.zeros(1))
        failed.set()

    in_group(2, stay_silent)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_every_member_gets_the_same_sum(size):
    def reduce_all(group):
        for vectors in summands:
            group.all_reduce(vectors[group.rank])
        assert [group.take_cost().reductions for _ in range(2)] == [len(summands), 0]

    # Fewer values than members, and more than the sockets' buffers hold.
    lengths = (2, 1001, 3_000_000 if size == 2 else 0)
    summands = [torch.rand(size, n, generator=torch.Generator().manual_seed(n)) for n in lengths]
    sums = [vectors.sum(0) for vectors in summands]
    in_group(size, reduce_all)
    for vectors, expected in zip(summands, sums, strict=True):
        assert (vectors == vectors[0]).all()
        assert torch.allclose(vectors[0], expected)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a second loopback address")
def test_ports_open_on_the_ray_address_and_not_on_the_first_of_its_interface():
    with open_listener(listening_address("127.0.0.2")) as listener:
        assert listener.getsockname()[0] == "127.0.0.2"


def test_a_peer_without_the_groups_secret_is_refused():
    with (
        invited(2) as (membership, listeners),
        closing(Group(replace(membership, secret=b"guessed"), 2, listeners[1])),
        pytest.raises(PeerLostError, match="outside the group"),
    ):
        Group(membership, 1, listeners[0])


def test_the_chosen_interface_applies_only_on_a_cluster(monkeypatch):
    monkeypatch.setenv(INTERFACE_VARIABLE, "chosen")
    assert listening_address("127.0.0.1") == "127.0.0.1"
    with pytest.raises(ConfigurationError, match="interface chosen"):
        listening_address("192.0.2.1")


@pytest.mark.skipif(sys.platform != "linux", reason="the interface is named lo only on Linux")
def test_members_listen_on_the_first_chosen_interface(monkeypatch):
    monkeypatch.setenv(INTERFACE_VARIABLE, "lo,other")
    assert listening_address("192.0.2.1") == "127.0.0.1"


def test_an_address_without_an_interface_is_reported():
    with pytest.raises(ConfigurationError, match=rf"Ray address 203\.0\.113\.77\. Set {INTERFACE_VARIABLE}"):
        listening_address("203.0.113.77")
