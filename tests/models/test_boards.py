"""Networks whose agents talk through boards."""

import numpy as np
import pytest
import torch

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, VALID
from camac_dra.models import BoardModel, BoardNetwork, Heard, load_model
from camac_dra.models.deciding import decide_together
from camac_dra.utils.errors import ModelError
from tests.talking import after_steps, random_agents, talking_config, with_boards


class FlatNotes(BoardNetwork):
    def notes(self, features):
        return super().notes(features).sum(1)


class ColumnOfScores(BoardNetwork):
    def scores(self, reading):
        return super().scores(reading)[:, None]


class Squeezed(BoardNetwork):
    def scores(self, reading):
        return super().scores(reading).squeeze()


class ReadsOtherBidders(BoardNetwork):
    def scores(self, reading):
        return super().scores(reading) * reading.features.mean()


class ReadsOtherSteps(BoardNetwork):
    def scores(self, reading):
        return super().scores(reading._replace(step=0 * reading.step))


class CentredNotes(BoardNetwork):
    def notes(self, features):
        return super().notes(features - features.mean(0))


class Float32Constant(BoardNetwork):
    def notes(self, features):
        return super().notes(features @ torch.eye(self.input_size))


class WithoutNotes(BoardModel):
    def scores(self, reading):
        return reading.heard


class SumsToOneBoard(BoardNetwork):
    def sum_notes(self, features, at_stake, board, num_boards):
        return self.notes(features).sum(0, keepdim=True)


class TiedLayers(BoardNetwork):
    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.scale = self.shift
        self.query.weight = self.base.weight


class RoundsDifferently(BoardNetwork):
    def scores(self, reading):
        return 0.0 * super().scores(reading) + 1e-7 * reading.features.mean()


class WithDropout(BoardNetwork):
    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.bid.insert(0, torch.nn.Dropout())


@pytest.fixture(scope="module")
def config():
    return talking_config(shapes=[[9, 5], [6, 3]])


@pytest.fixture(scope="module")
def observations(config):
    return after_steps(config, 4, num_envs=4).observations


@pytest.fixture(scope="module", params=["timelines", "boards"])
def decider(config, request):
    return (
        random_agents(with_boards(config) if request.param == "boards" else config).actors[0].make_decider()
    )


def test_a_bid_depends_on_the_others_notes_and_only_bidders_have_scores(decider, observations):
    together = decide_together(decider, observations)[..., 0]
    alone = decide_together(decider, observations.reshape(-1, 1, *observations.shape[2:]))
    is_bidder = observations[..., AT_STAKE].any(axis=2)
    assert 0 < is_bidder.sum() < is_bidder.size
    assert (np.abs(together - alone.reshape(together.shape))[is_bidder] > 1e-3).all()
    assert not together[~is_bidder].any()


def test_the_message_is_one_sum_for_any_number_of_agents(decider, observations):
    whole = decider.prepare(observations).message
    assert whole.shape == (4, 1, 5, 33 if isinstance(decider.model, BoardNetwork) else 85)
    assert whole[..., -1].sum() == observations[..., VALID].sum()
    parts = np.zeros_like(whole)
    for agent in range(9):
        own = decider.prepare(observations[:, [agent]]).message
        parts[:, :, : own.shape[2]] += own
    np.testing.assert_allclose(parts, whole, rtol=1e-12)


def test_scores_depend_on_no_padding_numbering_or_other_shop(decider, observations):
    expected = decide_together(decider, observations)
    for index, shop in enumerate(observations):
        changed = np.pad(shop[::-1], [(0, 2), (0, 3), (0, 0)])[None]
        changed[..., BOARD] = (20.0 - 2.0 * changed[..., BOARD]) * changed[..., VALID]
        prepared = decider.prepare(changed)
        empty_boards = np.pad(prepared.message, [(0, 0), (0, 1), (0, 4), (0, 0)])
        scores = decider.act(prepared, Heard(empty_boards))
        np.testing.assert_allclose(scores[0, 8::-1], expected[index], atol=1e-12)


def test_a_crowded_shop_looks_the_same_with_four_times_the_notes(config, observations):
    decider = random_agents(with_boards(config)).actors[0].make_decider()
    prepared = decider.prepare(observations)
    few, many, more = (decider.act(prepared, Heard(times * prepared.message)) for times in (1, 10, 40))
    np.testing.assert_allclose(many, more, atol=1e-9)
    assert not np.allclose(few, many, atol=1e-3)


def test_the_setting_decides_from_which_load_on_boards_are_scaled(config, observations):
    def scores(limit):
        agents = random_agents(with_boards(config).with_value("model.max_mean_notes", limit))
        return agents.actions(observations)

    np.testing.assert_array_equal(scores(100), scores(1000))
    assert not np.array_equal(scores(1), scores(1000))


def test_agents_without_work_send_empty_boards(decider, observations):
    prepared = decider.prepare(np.zeros_like(observations))
    assert not prepared.message.any()
    assert not decider.act(prepared, Heard(prepared.message)).any()


def test_a_saved_network_scores_one_step_as_its_decider_does(decider, observations, tmp_path):
    decider.model.save(tmp_path / "boards.pt")
    scores = load_model(tmp_path / "boards.pt")(torch.from_numpy(observations[0]))
    np.testing.assert_allclose(scores, decide_together(decider, observations)[0], rtol=1e-6)
    assert {weight.dtype for weight in decider.model.parameters()} == {torch.float32}


def test_one_agent_alone_cannot_act(config, observations):
    with pytest.raises(ModelError, match="read each other's notes"):
        random_agents(config).act(observations[0, 0])


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (FlatNotes, r"FlatNotes\.notes must return the shape"),
        (WithoutNotes, "WithoutNotes must implement notes"),
        (SumsToOneBoard, r"SumsToOneBoard\.sum_notes must return the shape"),
        (ColumnOfScores, r"ColumnOfScores\.scores must return the shape"),
        (Squeezed, r"must return the shape \(1,\), got \(\)"),
        (ReadsOtherBidders, "would bid differently in a deployment"),
        (ReadsOtherSteps, "would bid differently in a deployment"),
        (CentredNotes, "would bid differently in a deployment"),
        (Float32Constant, r"RuntimeError in notes, line \d+: .*as buffers"),
    ],
)
def test_a_network_that_actors_could_not_run_alike_is_refused_when_it_is_built(config, kind, message):
    with pytest.raises(ModelError, match=message):
        random_agents(config.with_value("model.type", f"{__name__}.{kind.__name__}"))


def test_tied_layers_decide_in_float64_and_stay_tied_in_float32(config, observations):
    agents = random_agents(config.with_value("model.type", f"{__name__}.TiedLayers"))
    assert np.isfinite(agents.actions(observations)).all()
    model = agents.actors[0].torso.model
    assert model.query.weight is model.base.weight
    assert {weight.dtype for weight in model.parameters()} == {torch.float32}


def test_rounding_errors_in_scores_near_zero_are_no_reason_to_refuse(config, observations):
    agents = random_agents(config.with_value("model.type", f"{__name__}.RoundsDifferently"))
    assert set(agents.actions(observations).ravel()) == {0.75}


def test_a_warning_says_that_dropout_is_off(config, caplog):
    random_agents(config.with_value("model.type", f"{__name__}.WithDropout"))
    assert "Dropout 'bid.0' is off" in caplog.text
