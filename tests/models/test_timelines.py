"""The network whose orders pin their notes to timelines."""

import numpy as np
import pytest
import torch

from camac_dra.environment.observations.board_rows import AT_STAKE, NUM_MARKERS, PackedRows
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import Heard, TimelineNetwork
from camac_dra.models.deciding import decide_together
from camac_dra.models.networks import timelines
from camac_dra.rllib.board_steps import pack_step, score_spans
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.talking import after_steps, random_agents, talking_config


def opened(tmp_path, rows):
    """Return random agents' decider, and the first observations of a shop."""
    (tmp_path / "shop.csv").write_text("order,machine,time\n" + rows)
    config = talking_config(orders=str(tmp_path / "shop.csv"), columns={"time": "time"})
    return random_agents(config).actors[0].make_decider(), VectorEnvironment(config.environment).reset(0)


def reading_of(decider, observations, monkeypatch):
    seen = []
    monkeypatch.setattr(decider.model, "scores", lambda reading: seen.append(reading) or reading.heard)
    decide_together(decider, observations)
    return seen[0]


def test_the_tallies_give_each_machines_bound_and_the_longest_order(tmp_path, monkeypatch):
    # The mean time is 2, so in its units a is saw 0.5 and mill 2.5, and b is saw 0.5 and drill 0.5.
    decider, observations = opened(tmp_path, "a,saw,1\na,mill,5\nb,saw,1\nb,drill,1\n")
    load, need, longest, busiest = timelines._survey(reading_of(decider, observations, monkeypatch))
    np.testing.assert_allclose(load, [0.5, 2.5, 1.0], atol=1e-6)  # drill, mill, saw
    np.testing.assert_allclose(need, [0.5 + 0.5, 0.5 + 2.5, 1.0 + 0.5], atol=0.05)  # the minima are soft
    np.testing.assert_allclose([*longest, *busiest], 3.0, atol=1e-4)


def test_an_order_does_not_mistake_its_own_notes_for_the_work_of_others(tmp_path, monkeypatch):
    decider, observations = opened(tmp_path, "a,saw,1\na,mill,5\nb,saw,2\nb,drill,1\n")
    reading = reading_of(decider, observations, monkeypatch)
    model = decider.model.double()
    operations = timelines._Operations.of(reading.features, torch.tensor([1.0, 0.0, 1.0, 0.0]).double())
    before, after, *nearby = model._work_around(operations, reading)
    amount = model._notes(operations, reading.board).amount
    torch.testing.assert_close((before + after)[:, [0, 2]], amount[:, [2, 0]])  # the two share the saw
    for work in (before, after, *nearby):
        torch.testing.assert_close(work[:, [1, 3]], torch.zeros(5, 2).double())


def test_a_bid_depends_on_the_share_of_the_others_that_was_heard():
    config = talking_config(shapes=[[6, 4]])
    decider = random_agents(config).actors[0].make_decider()
    prepared = decider.prepare(after_steps(config, 2).observations)
    assert not np.allclose(*(decider.act(prepared, Heard(prepared.message, share=each)) for each in (0.5, 1)))


@pytest.mark.parametrize(
    "rows",
    [
        "a,saw,0\na,mill,0\nb,saw,1\n",
        "a,saw,1e9\n" + "".join(f"{order},saw,1e-3\n" for order in range(1500)),
        "".join(f"{order},m{step % 3},1\n" for order in "ab" for step in range(1500)),
    ],
    ids=["an order without work", "one huge operation", "long routes"],
)
@pytest.mark.parametrize("loss", [0.0, 1.0])
def test_bids_and_gradients_are_finite_in_extreme_shops(rows, loss, tmp_path):
    decider, observations = opened(tmp_path, rows)
    assert np.isfinite(decide_together(decider, observations)).all()
    bidders = np.nonzero(observations[..., AT_STAKE].any(axis=2))
    step = pack_step(PackedRows.of(observations), *bidders, np.full(1, loss), np.random.default_rng(0))
    score_spans(decider.model, *map(torch.from_numpy, step)).sum().backward()
    assert all(weight.grad.isfinite().all() for weight in decider.model.parameters())


@pytest.mark.parametrize("activation", ["relu", "elu", "tanh"])
def test_every_activation_passes_the_gradient_to_the_notes(activation):
    rows = torch.from_numpy(PackedRows.of(after_steps(talking_config(), 3).observations).rows)
    model = TimelineNetwork(9, activation=activation)
    board = torch.zeros(len(rows), dtype=torch.long)
    model.sum_notes(rows[:, :-NUM_MARKERS], rows[:, AT_STAKE], board, 1).square().sum().backward()
    assert model.refine[0].weight.grad.any()


def test_a_note_that_is_not_a_number_gives_the_usual_error():
    config = talking_config(shapes=[[6, 4]])
    agents = random_agents(config)
    agents.actors[0].torso.model.write.bias.data[0] = np.nan
    with pytest.raises(ModelError, match="contains NaN"):
        agents.actions(after_steps(config, 1).observations)


def test_other_rows_than_an_orders_route_are_refused():
    with pytest.raises(ConfigurationError, match="9 features of the observation own_route, got 4"):
        TimelineNetwork(4)
