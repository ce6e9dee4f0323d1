"""The network of ``model.type: timelines``, with which orders that know only their own routes talk.

A machine's board has four fixed tallies and five timelines. An operation's note is learned: it says where on
each timeline the operation's work goes, and with what weight. A bidder reads how much work lies before, after
and near its own places. The tallies and the way of reading are hand-made.

Axes are those of `camac_dra.models.boards`, and T timelines. Inside the network, channels come first, which
is faster for narrow layers. Times are in units of the shop's mean operation time.
"""

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, NamedTuple

import torch
from torch import nn

from camac_dra.models.boards import BoardModel, Reading
from camac_dra.models.layers import make_activation
from camac_dra.utils.errors import ConfigurationError

_NUM_ROUTE_FEATURES = 9  # of the observation ``own_route``
_NUM_INPUTS = 8  # of the layers that write a note
_NUM_TALLIES = 4
_PLAIN, _URGENT = 3, 2  # timelines of work, and of work that is weighted by its order's urgency
_LINES = _PLAIN + _URGENT
_SLOTS = 16  # per timeline; the first and the last stay empty
_URGENCY_POWER = 6  # urgency is an order's remaining time, as a share of the longest order's, to this power
_LONGEST_POWER = 18  # of the p-norm that stands for the longest order
_SUMMARY_SIZE = 16  # of a route
_NUM_FINDINGS = 20 + 3 * _LINES + 2 * _PLAIN  # per operation of a bidder
_TINY = 1e-6  # stands for a time of 0 in a divisor


class _Operations(NamedTuple):
    """Rows of ``own_route`` in the network's terms, (P,) each."""

    time: torch.Tensor
    head: torch.Tensor
    tail: torch.Tensor
    remaining: torch.Tensor  # the operations from this one to the route's end
    is_running: torch.Tensor  # 1 or 0
    log_finish: torch.Tensor  # log((the order's remaining time + 0.5) / 8)
    inputs: torch.Tensor  # (_NUM_INPUTS, P): six centred logarithms, and whether it runs or is at stake

    @classmethod
    def of(cls, features: torch.Tensor, at_stake: torch.Tensor) -> _Operations:
        """Undo the scaling of the ``features`` (P, F). ``at_stake`` (P,) is 1 or 0."""
        columns = features.t()
        time, is_running = columns[0] + 1.0, columns[8] * 0.5
        head, tail, position, remaining = torch.stack([columns[i] for i in (1, 2, 5, 6)]).add_(1.0).mul_(4.0)
        middle = time.mul(0.5).add_(0.3)
        finish = (head + time).add_(tail).add_(0.5).mul_(0.5)
        amounts = [
            time.mul(4.0).add_(0.8),
            head + middle,
            tail + middle,
            position.add_(2.0),
            remaining,
            finish,
        ]
        inputs = torch.stack([*amounts, is_running, at_stake])
        logs = inputs[:6].mul_(0.25).log_()
        return cls(time, head, tail, remaining, is_running, logs[-1], inputs)


class _Notes(NamedTuple):
    """Each operation's work on each timeline, (T, P) each. It is shared by two neighbouring slots."""

    slot: torch.Tensor  # the lower one, as an index into the flat timelines (K * T * _SLOTS,)
    fraction: torch.Tensor  # the share of the upper one
    amount: torch.Tensor


class _Layer(nn.Linear):
    """A linear layer for inputs whose channels come first."""

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return torch.addmm(self.bias[:, None], self.weight, inputs)


class TimelineNetwork(BoardModel):
    """Pins each operation's work to learned places on its machine's timelines, and bids by what lies nearby.

    Slacks and waits are formed before they are bounded, so that a large shop looks like one of training.
    """

    earlier: torch.Tensor  # (_SLOTS, _SLOTS) adds up a timeline to the middle of each slot

    def __init__(
        self,
        input_size: int,
        output_size: int = 1,
        hidden_sizes: Sequence[int] = (48, 64, 32),
        activation: str = "relu",
    ) -> None:
        """Build the layers.

        Args:
            input_size: 9, the features of the observation ``own_route``.
            output_size: 1.
            hidden_sizes: the width of the layer for each operation, and then those for each bid.
            activation: that of the hidden layers.
        """
        if input_size != _NUM_ROUTE_FEATURES:
            raise ConfigurationError(
                f"model.type: timelines needs the {_NUM_ROUTE_FEATURES} features of the observation "
                f"own_route, got {input_size}. For other rows, use boards or a BoardModel of your own"
            )
        super().__init__(input_size, output_size, hidden_sizes=list(hidden_sizes), activation=activation)
        width, *bid_sizes = hidden_sizes
        self.write = _Layer(_NUM_INPUTS, 2 * _LINES)
        correction = _Layer(16, 2 * _LINES)
        correction.weight.data *= 0.3  # so that the notes start nearly linear
        self.refine = nn.Sequential(_Layer(_NUM_INPUTS, 16), _in_place(activation), correction)
        self.judge = nn.Sequential(_Layer(_NUM_FINDINGS, width), _in_place(activation))
        self.levels = _Layer(width, _SUMMARY_SIZE)
        self.bid = nn.Sequential()
        sizes = [width + _SUMMARY_SIZE, *bid_sizes]
        for inputs, outputs in pairwise(sizes):
            self.bid.extend([_Layer(inputs, outputs), _in_place(activation)])
        self.bid.append(_Layer(sizes[-1], 1))
        earlier = torch.ones(_SLOTS, _SLOTS).triu() - torch.eye(_SLOTS) / 2.0
        self.register_buffer("earlier", earlier, persistent=False)

    def sum_notes(
        self, features: torch.Tensor, at_stake: torch.Tensor, board: torch.Tensor, num_boards: int
    ) -> torch.Tensor:
        """Return each board's tallies and timelines. A note touches only two slots of a timeline."""
        operations = _Operations.of(features, at_stake)
        slot, fraction, amount = (each.flatten() for each in self._notes(operations, board))
        upper = amount * fraction
        timelines = amount.new_zeros(num_boards * _LINES * _SLOTS)
        timelines.scatter_add_(0, slot, amount - upper)
        timelines[1:].scatter_add_(0, slot, upper)
        tallies = _add_up(_tallies(operations), board, num_boards)
        return torch.cat([tallies.t(), timelines.view(num_boards, -1)], dim=1)

    def scores(self, reading: Reading) -> torch.Tensor:
        """Judge each of a bidder's operations, and score the one at stake with a summary of the route."""
        at_stake = torch.zeros_like(reading.features[:, 0]).index_fill_(0, reading.at_stake, 1.0)
        operations = _Operations.of(reading.features, at_stake)
        judged = self.judge(self._findings(operations, reading))
        levels = (2.0 * self.levels(judged)).clamp(max=30.0).exp() * (1.0 - operations.is_running)
        # A soft maximum over the operations to come suits routes of any length.
        route = (_add_up(levels, reading.bidder, len(reading.at_stake)) / 4.0 + 0.1).log() / 2.0
        first = judged.gather(1, reading.at_stake.expand(len(judged), -1))
        return 3.0 * self.bid(torch.cat([first, route]))[0]

    def _notes(self, operations: _Operations, board: torch.Tensor) -> _Notes:
        place, gain = self.write(operations.inputs).add_(self.refine(operations.inputs)).sigmoid_().chunk(2)
        plain = 2.0 * operations.time
        urgent = (_URGENCY_POWER * operations.log_finish).exp_().mul_(plain)
        work = torch.stack([plain] * _PLAIN + [urgent] * _URGENT)
        place = place * (_SLOTS - 3.001)
        line_starts = _SLOTS * torch.arange(_LINES, device=board.device)[:, None]
        slot = place.detach().nan_to_num().long().add_(board * (_LINES * _SLOTS)).add_(line_starts + 1)
        return _Notes(slot, place.frac(), gain * work)

    def _work_around(self, operations: _Operations, reading: Reading) -> tuple[torch.Tensor, ...]:
        """Return the others' work (T, R) before and after each operation's place: all, and within a slot."""
        slot, fraction, amount = self._notes(operations, reading.board)
        totals = (reading.boards[:, _NUM_TALLIES:].reshape(-1, _SLOTS) @ self.earlier).flatten()
        slot = slot.sub(1)
        below, lower, upper, above = (totals[offset:].take(slot) for offset in range(4))
        whole = totals[_SLOTS - 1 :: _SLOTS].view(-1, _LINES).t().index_select(1, reading.board)
        earlier = below.lerp(lower, fraction)
        here = lower.lerp(upper, fraction)
        later = upper.lerp(above, fraction)
        own_half = amount / 2.0
        own_near = own_half * (1.0 - fraction * (1.0 - fraction))  # its part within one slot, on either side
        return here - own_half, whole - here - own_half, here - earlier - own_near, later - here - own_near

    def _findings(self, operations: _Operations, reading: Reading) -> torch.Tensor:
        """Return what the boards mean for each of the bidders' operations, (_NUM_FINDINGS, R)."""
        time, head, tail = operations.time, operations.head, operations.tail
        load, need, longest, busiest = _survey(reading).index_select(1, reading.board)
        finish = (head + time + tail).clamp_(min=_TINY)
        bound = torch.maximum(longest, busiest).clamp_(min=_TINY)  # of the shop's remaining time
        spare = bound - need

        slacks = torch.stack([longest - finish, bound - finish, busiest - need, spare, busiest - longest])
        slacks = torch.cat([slacks, 3.0 * torch.stack([time - 1.0, head, tail])])
        shares = [3.0 * finish / bound - 2.0, 3.0 * load / bound - 2.0, 2.0 * head / finish - 1.0]
        situation = [(bound / 10.0).log(), 2.0 - 2.0 * reading.heard[reading.bidder]]

        before, after, just_before, just_after = self._work_around(operations, reading)
        unit = torch.ones_like(before)
        unit[_PLAIN:] = 2.0 * (-_URGENCY_POWER * ((longest + 0.5) / 8.0).log()).exp()
        before, near_unit = before * unit, 3.0 * unit
        wait = before[:_PLAIN] - head
        nearby = [near_unit * just_before, near_unit * just_after]
        queues = torch.cat([*nearby, wait, before[_PLAIN:], wait + spare, after[:_PLAIN] - tail])

        return torch.cat(
            [
                operations.inputs[:6],
                operations.inputs[7:],
                2.0 * slacks * (36.0 + slacks.square()).rsqrt(),
                torch.stack([*shares, *situation]),
                4.0 * (queues / 3.0).sigmoid_() - 2.0,  # 2 tanh(queues / 6), which torch computes more slowly
            ]
        )


def _in_place(activation: str) -> nn.Module:
    """Return an activation that overwrites its inputs if it can, which keeps them in the cache."""
    layer: Any = make_activation(activation)
    layer.inplace = True
    return layer


def _tallies(operations: _Operations) -> torch.Tensor:
    """Return terms (_NUM_TALLIES, P) that add up to the load, least head, least tail and longest order."""
    soonest = (4.0 / (4.0 + torch.stack([operations.head, operations.tail]))).square_().square_().square_()
    largest_exponent = math.log(torch.finfo(soonest.dtype).max) - 10.0  # leaves room for the sum
    length = (_LONGEST_POWER * operations.log_finish).clamp_(max=largest_exponent).exp_()
    return torch.stack([operations.time, *soonest, length * (operations.remaining == 1.0)])


def _survey(reading: Reading) -> torch.Tensor:
    """Return (4, K): each machine's load and lower bound, and its shop's longest order and highest bound."""
    tallies, step = reading.boards[:, :_NUM_TALLIES].detach().t().contiguous(), reading.step
    num_steps = int(step[-1]) + 1
    load = tallies[0]
    need = load + (4.0 * (tallies[1:3].clamp(max=1.0) + 1e-30) ** -0.125 - 4.0).sum(dim=0)
    longest = 8.0 * _add_up(tallies[3:], step, num_steps)[0] ** (1 / _LONGEST_POWER) - 0.5
    busiest = need.new_zeros(num_steps).scatter_reduce_(0, step, need, "amax")
    return torch.stack([load, need, longest[step].clamp_(min=0.0), busiest[step]])


def _add_up(values: torch.Tensor, index: torch.Tensor, count: int) -> torch.Tensor:
    """Add up the columns of ``values`` (C, P) that share an ``index`` (P,), into (C, count)."""
    return values.new_zeros(len(values), count).scatter_add_(1, index.expand_as(values), values)
