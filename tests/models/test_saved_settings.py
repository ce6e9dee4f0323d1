"""The settings that a checkpoint stores as text."""

from camac_dra.models.checkpoints import parse_saved_settings


def test_a_change_to_parsed_settings_does_not_reach_the_next_reader():
    text = "model: {hidden_sizes: [8]}"
    parse_saved_settings(text, "run")["model"]["hidden_sizes"].append(4)
    assert parse_saved_settings(text, "run")["model"] == {"hidden_sizes": [8]}
