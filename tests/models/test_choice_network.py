"""The network that scores each action from its own feature row."""

import torch

from camac_dra.models.networks.choice import ChoiceNetwork


def rows(choices: int, num_valid: int) -> torch.Tensor:
    """Return three observations of ``choices`` actions with 4 features; the first ``num_valid`` are valid."""
    x = torch.randn(3, choices, 5, generator=torch.Generator().manual_seed(0))
    x[..., -1] = (torch.arange(choices) < num_valid).float()
    return x


def test_action_scores_are_permutation_equivariant() -> None:
    network = ChoiceNetwork(4, 6, seed=1)
    x = rows(6, 6)
    order = torch.tensor([3, 0, 5, 1, 2, 4])
    torch.testing.assert_close(network(x)[:, order], network(x[:, order]))
    assert network(x).std() > 0.0


def test_masking_an_action_lowers_only_the_score_of_that_action() -> None:
    network = ChoiceNetwork(4, 6, seed=1)
    x = rows(6, 4)
    scores = network(x)
    assert (scores[:, 4:] < scores[:, :4].min() - 1e6).all()
    # The same weights score fewer actions.
    torch.testing.assert_close(scores[:, :4], network(x[:, :4]))


def test_single_output_network_returns_one_value_regardless_of_the_order_of_actions() -> None:
    network = ChoiceNetwork(4, 1, seed=1)
    x = rows(6, 4)
    assert network(x).shape == (3, 1)
    torch.testing.assert_close(network(x), network(x[:, [2, 1, 0, 3]]))
