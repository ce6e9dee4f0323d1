"""The verdict on whether a policy wins, ties or loses against its strongest rival, or that is undecided.

The terminal, the report, TensorBoard and ``comparison.json`` all show the same `Verdict`.
"""

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal, Self

import numpy as np
from numpy.typing import ArrayLike

from camac_dra.reporting.statistics import LEVEL
from camac_dra.utils import shell

UNTRAINED = "untrained"  # the row of the evaluated agents with their starting weights
NEGLIGIBLE_SHARE = 0.005  # of the optimum; a smaller lead is a tie, however consistent it is
NARROW_SHARE = 0.05  # of the score's scale; the interval of a tie reaches no further from zero
UNTRAINED_DESCRIPTION = "the same agents with their starting weights"
UNTRAINED_HEADLINE = "They do not beat untrained agents."
PRETRAINED = "pretrained"  # the row of the agents in ``training.initial_checkpoint``
PRETRAINED_DESCRIPTION = "the agents before adapting"
NO_MESSAGES = "no_messages"  # the row of talking agents with all messages dropped
_POINTS = "points"
_DEPLOY = "python -m camac_dra.run deploy"
_RELATIONS = {
    "win": "a win against",
    "tie": "a tie with",
    "loss": "a loss against",
    "undecided": "undecided against",
}
_EFFECTS_OF_MESSAGES = {
    "win": "Talking pays",
    "tie": "There is no evidence that talking pays",
    "loss": "Talking hurts",
    "undecided": "This test cannot tell whether talking pays",
}
_DATA = {True: "", False: " on training data", None: " on possible training data"}  # by ``held_out``
_LENGTH = {False: "", True: ", in episodes that were cut off"}  # by ``cut_off``

Measured = Literal["win", "tie", "loss"]
Outcome = Literal[Measured, "undecided"]


@dataclass(frozen=True)
class Verdict:
    """The result of a paired comparison between the evaluated policy and its strongest rival."""

    subject: str
    rival: str
    measured: Measured  # what the samples show, even if they cannot support it as the `outcome`
    lead: float  # in ``unit``; negative if the rival is ahead
    interval: tuple[float, float] | None  # confidence interval of the lead; None with a single sample
    unit: str  # "points" of the optimum, "per episode", "per agent and episode", or "in" and a metric
    sample: str  # "week", "day", "period" or "episode"
    num_samples: int
    narrow: float  # in ``unit``; how far from zero the interval of a tie may reach
    left_out: tuple[str, ...] = ()  # rivals that were not run, and that the verdict does not cover
    run: str | None = None  # the run from which the rival can be deployed, if any
    beaten: str | None = None  # the best baseline, if the subject beats it but not the untrained agents
    held_out: bool | None = True  # False if the subject was trained on the samples; None if that is unknown
    needs_trust: bool = False  # whether the run names code, so that deploying from it needs --trust
    cut_off: bool = False  # whether ``max_episode_length`` has ended episodes before their own end
    timed_out: tuple[str, ...] = ()  # the baselines that ran out of time
    flaws: tuple[str, ...] = ()  # sentences on why the test cannot rank the policies

    @classmethod
    def of(
        cls,
        subject: str,
        rival: str,
        leads: np.ndarray,
        sample: str = "episode",
        *,
        optimum: float = 0.0,
        scale: float = 0.0,
        tolerance: float = 0.0,
    ) -> Self:
        """Return the verdict on ``leads``, which holds each sample's estimate of the lead per episode.

        A lead does not count if its interval includes zero, or if it is negligible compared with ``optimum``,
        the best possible score (0 if unknown). That is a tie only if the interval is narrow: within
        `NARROW_SHARE` of a positive ``optimum``, or else of the `score_scale` in ``scale``. Scores up to
        ``tolerance`` count as rounding error.
        """
        lead = float(leads.mean())
        margin = margin_of_error(leads)
        measured: Measured = "tie"
        negligible = max(NEGLIGIBLE_SHARE * abs(optimum), tolerance)
        if abs(lead) > max(margin or 0.0, negligible):
            measured = "win" if lead > 0.0 else "loss"
        unit, factor = "per episode", 1.0
        if optimum > tolerance:
            unit, factor, scale = _POINTS, 100.0 / optimum, optimum
        narrow = max(NARROW_SHARE * scale, 2.0 * negligible)  # the latter covers a certain, negligible lead
        return cls(
            subject=subject,
            rival=rival,
            measured=measured,
            lead=factor * lead,
            interval=None if margin is None else (factor * (lead - margin), factor * (lead + margin)),
            unit=unit,
            sample=sample,
            num_samples=len(leads),
            narrow=factor * narrow,
        )

    def controlled_by(self, control: Verdict | None) -> Verdict:
        """Return this verdict, unless it is a win that the ``control`` against `UNTRAINED` does not confirm.

        The ``control`` then takes its place: a lead that the starting weights have too was not learned.
        """
        if control is None or self.measured != "win" or control.measured == "win":
            return self
        return replace(control, beaten=self.rival)

    @property
    def undecided_because(self) -> list[str]:
        """The sentences on missing evidence. Training data and a missing rival undermine only a win."""
        reasons = list(self.flaws)
        if self.interval is None:
            reasons.append(f"A single {self.sample} gives no interval, so this may be chance.")
        if self.is_inconclusive and not self.flaws:
            reasons.append(
                "There is too little test data to tell them apart: a tie needs an interval within "
                f"±{self._format(self.narrow)} {self.unit}."
            )
        if self.measured == "win" and not self.held_out:
            reasons.append("A win needs test data that the agents were not trained on.")
        if self.measured == "win" and self.timed_out:
            reasons.append(f"A win needs every baseline, but {', '.join(self.timed_out)} ran out of time.")
        return reasons

    @property
    def outcome(self) -> Outcome:
        """The ``measured`` result, or ``undecided`` if evidence for it is missing."""
        return "undecided" if self.undecided_because else self.measured

    @property
    def baseline(self) -> str:
        """The name of the best baseline, which is the ``rival`` unless that is `UNTRAINED`."""
        return self.beaten or self.rival

    @property
    def beats_all(self) -> bool:
        """Whether the subject wins on whole episodes, and against every rival."""
        return self.outcome == "win" and not self.cut_off and not self.left_out

    @property
    def phrase(self) -> str:
        """The outcome in words, such as ``a win against fifo on training data``."""
        return f"{_RELATIONS[self.outcome]} {self.rival}{_DATA[self.held_out]}{_LENGTH[self.cut_off]}"

    @property
    def is_inconclusive(self) -> bool:
        """Whether the lead is insignificant or negligible, but its interval is too wide for a tie."""
        if self.measured != "tie" or self.interval is None:
            return False
        return max(map(abs, self.interval)) > self.narrow

    def no_winner_headline(self, rival: str) -> str:
        """Return a report's headline if nobody wins. ``rival`` describes the rival in plain words."""
        if self.is_inconclusive and not self.flaws:
            return f"It is undecided against {rival}, on too little data."
        return f"It is {_RELATIONS[self.outcome]} {rival}."

    def deploy_command(self, separator: str = " ") -> str | None:
        """Return the command that deploys the rival, or None if the subject leads it or there is no run.

        ``separator`` goes between the command and its options.
        """
        if self.measured == "win" or self.beaten or self.run is None:
            return None
        options = ["--checkpoint", self.run, *["--trust"] * self.needs_trust, "--policy", self.rival]
        return _DEPLOY + separator + shell.join(options)

    def terminal_lines(self) -> list[str]:
        """Return the deploy command, if any, with an explicit line break, so that it can be pasted."""
        command = self.deploy_command(shell.line_break("    "))
        return [] if command is None else ["", f"To run {self.rival} instead:", f"  {command}"]

    def text(self, after: Verdict | None = None) -> str:
        """Return the outcome and its evidence, without the caveats of a verdict that it comes ``after``."""
        caveats = [
            each for each in self.undecided_because if not after or each not in after.undecided_because
        ]
        sentences = [self._headline(), f"The mean difference is {self._evidence()}.", *caveats]
        if self.outcome == "tie" and self.interval and not self.interval[0] <= 0.0 <= self.interval[1]:
            sentences.append("That is too small to matter.")
        if self.beaten and self.outcome != "undecided":
            sentences.append(f"The agents beat {self.beaten}, but training is not shown to be the reason.")
        if self.left_out:
            sentences.append(f"Not compared: {', '.join(self.left_out)}.")
        return " ".join(sentences)

    def messages_text(self) -> str:
        """Return the sentence on a verdict against `NO_MESSAGES`."""
        is_open = self.interval is None or self.flaws or self.is_inconclusive
        finding = _EFFECTS_OF_MESSAGES["undecided" if is_open else self.measured]
        return f"{finding}: the mean difference from the same agents without messages is {self._evidence()}."

    def _evidence(self) -> str:
        """Return the size of the difference and whom it favours. Its interval has the same direction."""
        sign, ahead = (-1.0, self.rival) if self.lead < 0.0 else (1.0, self.subject)
        size = self._format(abs(self.lead))
        text = f"{size} {self.unit}" + f", in favour of {ahead}" * bool(float(size))
        if self.interval is None:
            return text
        bounds = " to ".join(map(self._format, sorted(sign * bound for bound in self.interval)))
        return f"{text} ({100 * LEVEL:.0f} % interval from {self.num_samples} {self.sample}s: {bounds})"

    def to_dict(self) -> dict[str, Any]:
        """Return the ``verdict`` section of ``comparison.json``."""
        hidden = ("run", "needs_trust", "measured", "timed_out", "flaws", "narrow")
        plain = {name: value for name, value in asdict(self).items() if name not in hidden}
        decision = {"outcome": self.outcome, "undecided_because": self.undecided_because}
        return {**decision, **plain, "deploy_command": self.deploy_command()}

    @property
    def _is_percentage(self) -> bool:
        return self.unit == _POINTS

    def _headline(self) -> str:
        return f"Comparison: {self.phrase}."

    def _format(self, lead: float) -> str:
        return f"{lead:z.1f}" if self._is_percentage else f"{lead:z.4g}"


def score_scale(compared: ArrayLike, of_all: ArrayLike) -> float:
    """Return the scale on which a difference between two policies is small or large, without an optimum.

    It is the mean magnitude of their episodes' scores, ``compared``, or the range of the scores ``of_all``
    policies if that is smaller. So neither a constant in the rewards nor a very bad policy enlarges it.
    """
    return float(min(np.abs(compared).mean(), np.ptp(np.asarray(of_all))))


def verdict_texts(verdicts: Sequence[Verdict]) -> list[str]:
    """Return the text of each verdict. Only the first gives the caveats that they share."""
    return [verdict.text(verdicts[0] if index else None) for index, verdict in enumerate(verdicts)]


def deploy_advice(verdict: Verdict | None) -> list[str]:
    """Return a report's advice to deploy the rival, if there is a command for that."""
    if verdict is None or (command := verdict.deploy_command()) is None:
        return []
    return [f"To run {verdict.rival} instead: {command}"]


def ranking_heading(verdict: Verdict | None) -> str:
    """Return the heading of a report's table of all policies."""
    return "Results by policy" if verdict is None else f"The result is {verdict.phrase}"


def margin_of_error(samples: np.ndarray, level: float = LEVEL) -> float | None:
    """Return the half-width of Student's t interval for the mean, or None for a single sample.

    With as few samples as there are held-out weeks, a bootstrap interval would be too narrow.
    """
    from scipy.special import stdtrit  # slow to load

    count = len(samples)
    if count < 2:
        return None
    return float(stdtrit(count - 1, (1.0 + level) / 2.0) * samples.std(ddof=1) / math.sqrt(count))
