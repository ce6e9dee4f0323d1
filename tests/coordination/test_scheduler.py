"""The order of turns, and its fairness over time."""

import pickle
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.coordination.scheduler import Scheduler
from camac_dra.utils.errors import ConfigurationError

ABC = ["a", "b", "c"]


def names(turns):
    return [agent for turn in turns for agent in turn]


def test_simultaneous_scheduler_puts_all_agents_in_one_turn():
    assert Scheduler().schedule(ABC) == [("a", "b", "c")]
    assert Scheduler().schedule([]) == []


def test_round_robin_cycles_through_the_agents():
    scheduler = Scheduler("round_robin", slots=2)
    assert [names(scheduler.schedule(ABC)) for _ in range(3)] == [["a", "b"], ["c", "a"], ["b", "c"]]


def test_round_robin_starts_each_full_cycle_with_the_next_agent():
    scheduler = Scheduler("round_robin")
    assert [names(scheduler.schedule(ABC)) for _ in range(4)] == [
        ["a", "b", "c"],
        ["b", "c", "a"],
        ["c", "a", "b"],
        ["a", "b", "c"],
    ]


def test_agent_keeps_its_round_robin_position_while_it_is_unavailable():
    scheduler = Scheduler("round_robin", slots=1)
    assert names(scheduler.schedule(["b", "c", "a"])) == ["b"]
    assert names(scheduler.schedule(["b", "a"])) == ["a"]
    assert names(scheduler.schedule(["a", "b", "c"])) == ["c"]


@given(st.integers(1, 9), st.integers(1, 9), st.integers(1, 40))
def test_round_robin_turn_counts_differ_by_at_most_one(count, slots, steps):
    agents = [f"a{i}" for i in range(count)]
    scheduler = Scheduler("round_robin", slots=slots)
    turns = Counter(dict.fromkeys(agents, 0))
    for _ in range(steps):
        chosen = names(scheduler.schedule(agents))
        assert len(chosen) == len(set(chosen)) == min(slots, count)
        turns.update(chosen)
    assert max(turns.values()) - min(turns.values()) <= 1


def test_random_scheduler_picks_every_agent_order_equally_often():
    scheduler = Scheduler("random", seed=0)
    seen = Counter(tuple(names(scheduler.schedule(ABC))) for _ in range(3000))
    assert len(seen) == 6
    assert max(abs(count - 500) for count in seen.values()) < 90  # more than four standard deviations


def test_same_seed_gives_the_same_orders():
    def orders(seed):
        scheduler = Scheduler("random", seed=seed)
        return [names(scheduler.schedule(ABC)) for _ in range(12)]

    assert orders(1) == orders(1)
    assert orders(1) != orders(2)


def test_priority_order_is_descending_and_stable():
    order = Scheduler("priority").schedule(["a", "b", "c", "d"], priorities={"c": 2.0, "d": 1.0, "b": 2.0})
    assert order == [("b",), ("c",), ("d",), ("a",)]


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: Scheduler("prioritty"), "got 'prioritty'. Did you mean 'priority'"),
        (
            lambda: Scheduler("random", slots=0),
            "slots must be a whole number of at least 1, or None for all, got 0",
        ),
        (lambda: Scheduler(slots=2), "slots=2 cannot be combined with order='simultaneous'"),
        (lambda: Scheduler().schedule(["a", "a"]), "must not contain duplicates, got"),
        (lambda: Scheduler("random", slots="2"), "slots must be a whole number .* got '2'"),
        (lambda: Scheduler("random", seed=-1), "seed must be a whole number of at least 0, .* got -1"),
        (lambda: Scheduler().schedule("abc"), "agents must be a list of agents' ids, got 'abc'"),
        (lambda: Scheduler().schedule([["a"]]), "an agent's id must be a non-empty string, got"),
        (
            lambda: Scheduler("priority").schedule(ABC, priorities={"a": "high"}),
            "priority of 'a' must be a number, got 'high'",
        ),
        (lambda: Scheduler("priority").schedule(ABC, priorities=[1]), "priorities must be a dict, got"),
    ],
)
def test_invalid_settings_and_priorities_are_rejected(build, message):
    with pytest.raises(ConfigurationError, match=message):
        build()


def test_a_pickled_scheduler_continues_the_cycle():
    scheduler = Scheduler("round_robin", slots=2)
    scheduler.schedule(ABC)
    assert names(pickle.loads(pickle.dumps(scheduler)).schedule(ABC)) == ["c", "a"]
