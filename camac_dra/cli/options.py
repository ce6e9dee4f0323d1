"""Options that several commands share."""

from __future__ import annotations

import argparse

from camac_dra.utils.command_line import flag, option, path_option
from camac_dra.utils.schema.model import ACTION_MODES

CONFIG = {
    "--config": path_option("FILE", "YAML or JSON; without it, the default problem, or the one trained on"),
    "--scenario": path_option("NAME", "one that `scenarios` lists: short for --config of its file", dest="config"),
    "--size": option("NAME", "one of the `sizes` in the configuration, as full"),
}


POLICY = {
    "--checkpoint": path_option("RUN_OR_CHECKPOINT", "trained agents; of a run: its best"),
    "--policy": option(
        "NAME", "a simple rule instead, as greedy; on the problem of --checkpoint or --config"
    ),
    "--action_mode": option(
        "MODE",
        "most_likely or sampled; without it, the one that did better in validation",
        choices=ACTION_MODES,
    ),
}


TRUST = {"--trust": flag("import whatever code the checkpoint names")}


PROCESSES = {
    "--num_workers": option("N", "sampling processes", type=int, dest="training.num_workers"),
    "--num_gpus": option("G", "GPU, or share, to learn on", type=float, dest="training.num_gpus"),
    "--num_learners": option("N", argparse.SUPPRESS, type=int, dest="training.num_learners"),  # retired
}


CLUSTER = {
    "--address": option("ADDRESS", "of a running Ray cluster: HOST:PORT, or auto on one of its machines"),
    "--quiet": flag("no progress, only results"),
}


WAITING = {
    "--min_workers": option("N", "of them, to start on a cluster (1)", type=int, dest="training.min_workers"),
    "--wait": option("SECONDS", "for cores or a GPU of a cluster", type=float, dest="training.wait_limit"),
}


JSON_OUTPUT = {"--json": path_option("FILE", "also write the figures there")}


_COLUMNS = {
    "time": "when",
    "agent": "who asks",
    "resource": "for what",
    "amount": "for how much",
    "kind": "for what kind of work: each is an agent of its own",
}


DEMAND_TABLE = {
    "file": path_option("DEMAND.csv", "who asked for how much of what, and when"),
    **{
        f"--{role}": option("COLUMN", f"that says {what}, by name or number, if that is not clear")
        for role, what in _COLUMNS.items()
    },
    "--decimal": option("SIGN", "before decimals, , or ., if that is not clear", choices=[",", "."]),
    "--sheet": option("NAME", "of a workbook; by default, the first of five that can be read"),
    "--step": option(
        "TIME",
        "length of a step, such as 15min; or auto, as in plan: short enough for sessions and the patience",
    ),
}


WORKLOAD = {
    "--quotas": path_option("FILE", "what each team has today: team,units; or a column of the table"),
    "--patience": option("TIMES", "how long work can wait: 4h, or by team or kind: large=12h,small=1h"),
    "--worth": option("NUMBERS", "what work in time is worth, by team or kind: research=1,web=4"),
}
