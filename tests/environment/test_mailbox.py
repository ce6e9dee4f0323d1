"""The channel with moving neighbours, compared with a naive model that keeps a dict for each link."""

import numpy as np
import pytest

from camac_dra.environment.mailbox import draw_losses
from camac_dra.environment.third_party.hearing import Hearing
from camac_dra.environment.third_party.neighbours import ChannelModel, as_table

ENVS, AGENTS, SLOTS = 3, 5, 3


def random_neighbours(rng):
    others = np.array([[rng.permutation(AGENTS - 1)[:SLOTS] for _ in range(AGENTS)] for _ in range(ENVS)])
    others = (others + 1 + np.arange(AGENTS)[:, None]) % AGENTS
    return np.where(rng.random(others.shape) < 0.2, -1, others)


@pytest.mark.parametrize(("loss", "delay"), [(0.0, 0), (0.4, 0), (0.0, 2), (0.4, 1)])
@pytest.mark.parametrize("seed", range(5))
def test_rows_are_those_of_a_naive_channel(loss, delay, seed):
    rng = np.random.default_rng(seed)
    delays = as_table(np.full((AGENTS, SLOTS), delay)) if delay else None
    hearing = Hearing(as_table(np.full((AGENTS, SLOTS), -1)), ChannelModel(True, False, loss, delays))
    steps, seeds = np.zeros(ENVS, int), np.arange(ENVS)
    sent, held = {}, {}
    for _ in range(40):
        named, present = random_neighbours(rng), rng.random((ENVS, AGENTS)) < 0.8
        features = rng.normal(size=(ENVS, AGENTS, 1)).astype(np.float32)
        links = hearing.links(present, named, np.column_stack([seeds, steps]))
        rows = hearing.rows(features, links)
        sent |= {
            (seeds[env], steps[env], agent): features[env, agent, 0] for env, agent in np.argwhere(present)
        }
        expected, kept = np.zeros((ENVS, AGENTS, SLOTS, 2)), {}
        for (env, agent, slot), sender in np.ndenumerate(named):
            link = seeds[env], agent, sender
            is_lost = links.lost is not None and links.lost[env, agent, slot]
            message = None if is_lost else sent.get((seeds[env], steps[env] - delay, sender))
            message = held.get(link) if message is None else message
            if sender >= 0 and present[env, sender] and message is not None:
                kept[link] = message
                expected[env, agent, slot] = message, 1.0
        held = kept
        np.testing.assert_array_equal(rows[:, :, 1:], expected)
        np.testing.assert_array_equal(rows[:, :, 0, :1], features)
        np.testing.assert_array_equal(hearing.rows(features, links), rows)
        begins = rng.random(ENVS) < 0.1
        steps, seeds = np.where(begins, 0, steps + 1), seeds + ENVS * begins


def test_losses_have_their_rate_and_differ_from_a_simulators_own_draws():
    lost = np.array([draw_losses(7, step, (10, 4), 0.1) for step in range(200)])
    assert lost.mean() == pytest.approx(0.1, abs=0.01)
    assert not np.array_equal(draw_losses(7, 0, (99,), 0.5), np.random.default_rng(7).random(99) < 0.5)


def test_agents_without_neighbours_may_have_a_delay():
    hearing = Hearing(((), ()), ChannelModel(delays=((), ())))
    links = hearing.links(np.ones((1, 2), bool), None, np.zeros((1, 2), int))
    assert hearing.rows(np.ones((1, 2, 1), np.float32), links).shape == (1, 2, 1, 2)
