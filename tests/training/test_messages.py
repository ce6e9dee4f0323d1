"""The format of messages between workers."""

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.training.distributed.group import decode, encode
from tests.training.small_runs import assert_equal_states

DTYPES = [torch.bool, torch.uint8, torch.int32, torch.int64, torch.float32, torch.float64]


@st.composite
def tensors(draw):
    shape = draw(st.lists(st.integers(0, 3), max_size=3))
    generator = torch.Generator().manual_seed(draw(st.integers(0, 99)))
    tensor = (9 * torch.rand(shape, generator=generator)).to(draw(st.sampled_from(DTYPES)))
    return tensor.transpose(0, -1) if shape and draw(st.booleans()) else tensor


MESSAGES = st.dictionaries(st.text(), st.dictionaries(st.text(), tensors(), max_size=3), max_size=3)


@given(st.lists(MESSAGES, min_size=1, max_size=3))
def test_messages_are_decoded_from_their_place_in_one_buffer(messages):
    parts = [encode(message) for message in messages]
    received = torch.cat(parts).split([len(part) for part in parts])
    assert_equal_states([decode(part) for part in received], messages)


def test_unknown_tensor_types_are_not_decoded():
    with pytest.raises(KeyError, match="complex64"):
        decode(encode({"policy": {"column": torch.zeros(2, dtype=torch.complex64)}}))
