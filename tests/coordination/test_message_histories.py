"""The history checker finds injected faults, and accepts valid histories."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.utils.errors import BusArgumentError
from tests.coordination.message_histories import History


def history(*events: tuple[str, int]) -> History:
    """Return a history of messages from agent a to agent b."""
    return History([(kind, "a", "b", value) for kind, value in events])


def values(entries: list[tuple[str, str, int]]) -> list[int]:
    return [value for _, _, value in entries]


@pytest.mark.slow
@given(st.lists(st.sampled_from(["received", "dead", "refused"]), max_size=30), st.data())
def test_valid_histories_pass_the_check_in_any_interleaving(fates: list[str], data: st.DataObject) -> None:
    sends = [("refused" if fate == "refused" else "sent", value) for value, fate in enumerate(fates)]
    ends = [(fate, value) for value, fate in enumerate(fates) if fate == "received"]
    letters = data.draw(
        st.permutations([(fate, value) for value, fate in enumerate(fates) if fate == "dead"])
    )
    report = history(*sends, *letters, *ends).check()
    assert report.ok, str(report)
    assert (report.sent, report.received, report.dead) == (len(ends) + len(letters), len(ends), len(letters))


@given(st.integers(2, 20), st.data())
def test_every_injected_fault_is_reported(count: int, data: st.DataObject) -> None:
    at = data.draw(st.integers(0, count - 2))
    sends = [("sent", value) for value in range(count)]
    receipts = [("received", value) for value in range(count)]
    lost = history(*sends, *receipts[:at], *receipts[at + 1 :]).check()
    assert values(lost.lost) == [at]
    twice = history(*sends, *receipts, receipts[at]).check()
    assert values(twice.duplicated) == [at]
    assert not twice.reordered
    swapped = history(*sends, *receipts[:at], receipts[at + 1], receipts[at], *receipts[at + 2 :]).check()
    assert values(swapped.reordered) == [at]
    invented = history(*sends, *receipts, ("received", -1)).check()
    assert values(invented.never_sent) == [-1]
    both = history(*sends, *receipts, ("dead", at)).check()
    assert values(both.contradictory) == [at]
    for report in (lost, twice, swapped, invented, both):
        assert not report.ok


def test_check_reports_the_delivery_of_a_refused_message() -> None:
    assert values(history(("refused", 1), ("received", 1)).check().never_sent) == [1]


def test_message_with_an_unknown_send_result_may_be_delivered_or_lost() -> None:
    assert history(("maybe", 1), ("sent", 2), ("received", 2)).check().ok
    assert history(("maybe", 1), ("sent", 2), ("received", 1), ("received", 2)).check().ok


def test_order_is_checked_per_sender() -> None:
    combined = History()
    for sender in "ab":
        for value in (1, 2):
            combined.sent(sender, "c", value)
    for sender, value in (("b", 1), ("a", 1), ("a", 2), ("b", 2)):
        combined.received(sender, "c", value)
    assert combined.check().ok


def test_history_that_sends_the_same_value_twice_is_rejected() -> None:
    with pytest.raises(BusArgumentError, match="unique from 'a' to 'b', got 7 twice"):
        history(("sent", 7), ("sent", 7)).check()


def test_report_summarizes_the_violations() -> None:
    text = str(history(*[("sent", value) for value in range(9)]).check())
    assert text.startswith("9 sent, 0 received, 0 dead letters: 9 lost (('a', 'b', 0)")
    assert text.endswith("...)")
    assert "nothing lost" in str(history(("sent", 1), ("received", 1)).check())


def test_histories_of_several_processes_can_be_merged() -> None:
    senders = history(("sent", 1), ("sent", 2))
    receivers = history(("received", 1), ("received", 2))
    receivers.dead("a", "b", 3)
    senders.sent("a", "b", 3)
    senders.extend(receivers)
    assert senders.check().ok
