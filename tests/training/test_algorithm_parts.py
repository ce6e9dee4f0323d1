"""An algorithm's parts cannot be replaced, since training would go on with the old ones."""

import pytest


@pytest.mark.parametrize("part", ["learner", "env_runner", "processes"])
def test_assigning_a_part_is_refused(make, part):
    with pytest.raises(AttributeError, match=part):
        setattr(make(), part, object())
