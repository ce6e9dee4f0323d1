"""Options that several commands share."""

from camac_dra.config.command_line import SIZE, flag, option, output_option, path_option
from camac_dra.config.schema.model import ACTION_MODES

CONFIG = {
    "--config": path_option(
        "FILE",
        "Load this YAML or JSON configuration, or a built-in one such as market or fast. By default, a "
        "command that loads a checkpoint uses the checkpoint's configuration. Other commands use the default "
        "configuration.",
    ),
    "--scenario": path_option(
        "NAME",
        "Load a built-in scenario instead of a --config file. The 'scenarios' command lists the names.",
        dest="config",
    ),
    "--size": SIZE,
}


POLICY = {
    "--checkpoint": path_option(
        "RUN_OR_CHECKPOINT",
        "Load trained agents from this checkpoint. If you pass a run folder, the run's best checkpoint is "
        "used. builtin:NAME loads agents that come with the package.",
    ),
    "--policy": option(
        "NAME",
        "Use this heuristic, such as 'greedy', instead of trained agents. The environment is defined by "
        "--config or --checkpoint.",
    ),
    "--action_mode": option(
        "MODE",
        "Choose whether trained agents take their most likely action ('most_likely') or sample one "
        "('sampled'). The default is the mode that scored better in validation, or else that of training.",
        choices=ACTION_MODES,
    ),
}


TRUST = {
    "--trust": flag(
        "Allow importing any Python code that the checkpoint refers to. Use this only for checkpoints "
        "that you trust."
    )
}


PROCESSES = {
    "--num_workers": option(
        "N",
        "Sample and learn in N worker processes. With RLlib, see also --training.num_learners.",
        type=int,
        dest="training.num_workers",
    ),
    "--num_gpus": option(
        "G", "Train on this fraction of a GPU, from 0 (CPU only) to 1.", type=float, dest="training.num_gpus"
    ),
}


QUIET = {"--quiet": flag("Print only results, without progress messages.")}

CLUSTER = {
    "--address": option(
        "ADDRESS",
        "Connect to the Ray cluster at HOST:PORT. On one of the cluster's own machines, you can pass "
        "'auto' instead.",
    ),
    **QUIET,
}


WAITING = {
    "--min_workers": option(
        "N",
        "On a cluster, start training once N workers are available; the rest join later. The default is 1.",
        type=int,
        dest="training.min_workers",
    ),
    "--wait": option(
        "SECONDS",
        "Wait up to this many seconds for free cores or a GPU on the cluster.",
        type=float,
        dest="training.wait_limit",
    ),
}


JSON_OUTPUT = {"--json": output_option("FILE", "Also write the results to this JSON file.")}


DEMAND_TABLE = {
    "file": path_option(
        "DEMAND.csv",
        "Read demand from this table, which records how much of each resource each team requested over "
        "time. Pass 'gpu_teams' to use the built-in example.",
    ),
    "--time": option(
        "COLUMN",
        "Read timestamps from this column (a name or a number). By default, the column is detected "
        "automatically.",
    ),
    "--agent": option(
        "COLUMN",
        "Read team or agent names from this column. By default, the column is detected automatically.",
    ),
    "--resource": option(
        "COLUMN", "Read resource names from this column. By default, the column is detected automatically."
    ),
    "--amount": option(
        "COLUMN", "Read requested amounts from this column. By default, the column is detected automatically."
    ),
    "--kind": option(
        "COLUMN",
        "Read the kind of work from this column (a name or a number), and split each team's demand by kind. "
        "Each kind becomes a separate agent.",
    ),
    "--decimal": option(
        "SIGN",
        "Set the decimal separator to either a comma or a period. Use this option if the separator cannot be "
        "detected automatically.",
        choices=[",", "."],
    ),
    "--sheet": option(
        "NAME",
        "Read this sheet of an Excel workbook. By default, the first five sheets are tried in order, and the "
        "first readable one is used.",
    ),
    "--step": option(
        "TIME",
        "Set the length of a time step, such as '15min'. Pass 'auto' to derive the length from the job "
        "durations and --patience. The 'plan' command uses 'auto' by default.",
    ),
    "--max_dropped": option(
        "PERCENT",
        "Leave out unusable rows if they hold at most this share of the demand. The default is 2.",
        type=float,
    ),
}


WORKLOAD = {
    "--quotas": path_option(
        "FILE",
        "Read each team's current quota from this table, which has the columns 'team' and 'units'. Instead "
        "of a file, you can pass the name of a column in the demand table.",
    ),
    "--patience": option(
        "TIMES",
        "Set how long work may wait, either for all work (4h) or per team or kind of work "
        "(large=12h,small=1h).",
    ),
    "--worth": option(
        "NUMBERS",
        "Set the relative value of work done on time, per team or kind of work (research=1,web=4). By "
        "default, all work has the same value.",
    ),
}


PRICES = {
    "--price": path_option(
        "FILE",
        "Read prices from this table of times and prices. The prices can be a tariff, spot prices or carbon "
        "intensities, for example. If the table covers one day or one week, its prices repeat every day or "
        "week. Repeat the option to join files that cover different periods. It requires --patience.",
        action="append",
    ),
    "--price_column": option(
        "COLUMN",
        "Read prices from this column of the price table (a name or a number). By default, the column is "
        "detected automatically.",
    ),
    "--price_time": option(
        "COLUMN",
        "Read timestamps from this column of the price table. By default, the column is detected "
        "automatically. The syntax is the same as for --time.",
    ),
    "--price_timezone": option(
        "ZONE",
        "Read the price table's local times in this zone, such as Europe/Berlin or UTC+10. The default is "
        "the zone in the time column's heading, or else the demand's zone.",
    ),
    "--price_stamps": option(
        "start|end",
        "Say whether each time in the price table marks the start or the end of its interval. By default, "
        "this is detected from the heading.",
        choices=("start", "end"),
    ),
    "--price_node": option(
        "NAME", "Read only the rows with this name or ID, if the price table has several nodes or regions."
    ),
    "--price_published": option(
        "HH:MM",
        "Let the agents know each day's prices from this local time on the day before, as on a day-ahead "
        "market. Pass 'always' for a tariff that is fixed in advance; that is the default if it repeats.",
    ),
    "--price_forecast": option(
        "COLUMN",
        "Publish the forecast in this column of the price table, instead of the prices. It is known from "
        "the time in --price_published, which then defaults to 13:00.",
    ),
    "--timezone": option(
        "ZONE", "Use this time zone, such as Europe/Berlin, for timestamps without a UTC offset."
    ),
}


WAIT_COST_OPTION = {
    "--wait_cost": option(
        "PERCENT",
        "Set the cost of holding one job for an hour, as a percentage of the mean job's cost at the given "
        "prices. A higher value gives shorter waits and a smaller saving. The default keeps most of the "
        "saving.",
        type=float,
    )
}

SCHEDULER = {
    **WAIT_COST_OPTION,
    "--unit": option(
        "cpu|gpu",
        "Weigh a batch scheduler's jobs by this resource, as in the command that 'plan' prints. The default "
        "is the log folder's unit, or else gpu on a cluster that uses GPUs.",
    ),
    **{name: PRICES[name] for name in ("--price_column", "--price_time", "--price_stamps", "--price_node")},
    "--price_timezone": option(
        "ZONE",
        "Read the price table's local times in this zone, such as Europe/Berlin. The default is the zone in "
        "the time column's heading, or else UTC.",
    ),
    "--price_forecast": option("COLUMN", "Read future prices from this column of the price table."),
}
"""The options of ``deploy`` that apply only to a batch scheduler."""
