"""The network that compares actions by rows of their own."""

from __future__ import annotations

import torch

from camac_dra.models.networks.choice import ChoiceNetwork


def rows(choices: int, possible: int) -> torch.Tensor:
    """Return three observations of so many actions with 4 features, the last ones impossible."""
    x = torch.randn(3, choices, 5, generator=torch.Generator().manual_seed(0))
    x[..., -1] = (torch.arange(choices) < possible).float()
    return x


def test_an_action_is_scored_by_what_it_is_not_by_its_place() -> None:
    network = ChoiceNetwork(4, 6, seed=1)
    x = rows(6, 6)
    order = torch.tensor([3, 0, 5, 1, 2, 4])
    torch.testing.assert_close(network(x)[:, order], network(x[:, order]))
    assert network(x).std() > 0.0


def test_what_is_impossible_is_never_chosen_and_changes_nothing() -> None:
    network = ChoiceNetwork(4, 6, seed=1)
    x = rows(6, 4)
    scores = network(x)
    assert (scores[:, 4:] < scores[:, :4].min() - 1e6).all()
    # The same weights score fewer actions.
    torch.testing.assert_close(scores[:, :4], network(x[:, :4]))


def test_a_single_output_values_the_whole_choice() -> None:
    network = ChoiceNetwork(4, 1, seed=1)
    x = rows(6, 4)
    assert network(x).shape == (3, 1)
    torch.testing.assert_close(network(x), network(x[:, [2, 1, 0, 3]]))
