"""A program can replace an algorithm's learner or env runner."""

from unittest.mock import Mock

import pytest


@pytest.mark.parametrize(("part", "method"), [("learner", "learn"), ("env_runner", "sample")])
def test_training_uses_an_assigned_part(make, part, method):
    algorithm = make()
    original = getattr(algorithm, part)
    replacement = Mock(wraps=original)
    setattr(algorithm, part, replacement)
    algorithm.train()
    getattr(replacement, method).assert_called_once()
