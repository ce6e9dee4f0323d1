"""The progress of a comparison, in logs and on terminals."""

import io
import threading

import pytest
from rich.console import Console

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.reporting.progress import BarDisplay, Display
from camac_dra.training.evaluation import progress
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.episodes import evaluate

SMALL = {"environment.max_episode_length": 4, "training.evaluation_episodes": 1}


def test_a_comparison_names_each_stage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "_REFRESH_SECONDS", 3600.0)
    config = build_config("test", SMALL)
    log = io.StringIO()
    with progress.comparison_progress(Display(log, seconds=0.0), "Comparing"):
        evaluate_against_baselines(make_heuristic("random", config), config, ["greedy"])
    expected = [
        "Comparing",
        "  0.0%  working on random",
        " 33.3%  working on optimum",
        " 66.7%  working on greedy",
        "100.0%  done",
    ]
    assert log.getvalue().splitlines() == expected


def test_progress_within_an_episode_is_shown_while_the_caller_is_blocked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    halfway = threading.Event()

    class Log(io.StringIO):
        def write(self, text: str) -> int:
            if text == " 25.0%  working on greedy\n":
                halfway.set()
            return len(text)

    def block_after_two_steps(before, result, after) -> None:
        assert before.time != 2 or halfway.wait(30.0)

    monkeypatch.setattr(progress, "_REFRESH_SECONDS", 0.001)
    config = build_config("test", SMALL)
    with progress.comparison_progress(Display(Log(), seconds=0.0), "Comparing"):
        progress.expect_stages(2)
        progress.begin_stage("greedy")
        evaluate(make_heuristic("greedy", config), config, 1, 0, watch=block_after_two_steps)


def test_a_failed_comparison_leaves_its_bar_unfinished_and_no_thread() -> None:
    screen = io.StringIO()
    display = BarDisplay(Console(file=screen, force_terminal=True, width=80))
    threads = set(threading.enumerate())
    with pytest.raises(ZeroDivisionError, match="zero"), progress.comparison_progress(display, "Comparing"):
        progress.begin_stage(f"stage {1 / 0}")
    assert "  0%" in screen.getvalue()
    assert "100%" not in screen.getvalue()
    assert "left" not in screen.getvalue()
    assert all(thread.name != "progress" for thread in set(threading.enumerate()) - threads)
