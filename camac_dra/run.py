"""Train and run agents that share a scarce resource, and say how much of it is enough.

Without arguments it runs the main job: agents train on real GPU demand, then work through a summer as Ray
actors and keep learning. With settings alone it is ``train``, as in ``--environment.num_agents 20``.
``COMMAND --help`` says what a command takes. Exit codes: 0; 1 where a training diverged or a check failed; 2
for bad input; 130, 143 and 129 after Ctrl-C, SIGTERM and SIGHUP, with a checkpoint.
"""

from __future__ import annotations

import argparse
import gc
import os
import re
import signal
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from textwrap import fill
from typing import TYPE_CHECKING, Any

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # while it loads, Ctrl-C ends it without a traceback

from camac_dra import __version__
from camac_dra.cli import checks as doctor
from camac_dra.training.runs.stores import is_url, refuse_password, working_copy
from camac_dra.utils.cluster.ray_settings import job_address, lasting
from camac_dra.utils.command_line import (
    BENCHMARK,
    CLEAN,
    CLUSTER,
    CONFIG,
    DEPLOY,
    EVALUATE,
    FIGURES,
    INIT,
    PLAN,
    PROCESSES,
    SIGNALLED,
    STORAGE,
    TRUST,
    WAITING,
    WHO,
    Command,
    module_command,
    place,
    refuse_settings,
    run_command,
    run_one_of,
)
from camac_dra.utils.config.config_loader import as_yaml, build_config, scenarios
from camac_dra.utils.errors import ConfigurationError, TraceError
from camac_dra.utils.file_handler import FileHandler, atomic_write_bytes, json_bytes

if TYPE_CHECKING:
    from camac_dra.deployment.runtime.deploy import Request
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.environment.heuristic import RequestPolicy
    from camac_dra.training.experiment import Experiment
    from camac_dra.utils.reporting.progress import Display
    from camac_dra.utils.schema import Config

# Torch, Ray and SciPy take seconds to load: commands import what they need.

EXAMPLE = "gpu_teams"  # the demand of the main job, as `plan` knows it
MAIN_JOB = "gpu_carbon"  # its configuration
FAILED = 1


def _train(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = build_config(known.config, overrides, known.size)
    display = _prepare(quiet=known.quiet)
    from camac_dra.training.experiment import Experiment, SessionOptions
    from camac_dra.training.runs.storage import stored

    options = SessionOptions(display, address=_address(known))
    if known.storage is not None and not is_url(known.storage) and "training.output_dir" in overrides:
        raise ConfigurationError(
            "--storage: a folder takes the place of --training.output_dir: give one of them"
        )
    config = config.with_value("training.output_dir", lasting(config.training.output_dir))
    if known.storage is None:
        with Experiment.start(config, options) as experiment:
            code = _work(experiment, display)
            url = None
    else:
        with (
            stored(config, known.storage) as run,
            Experiment.begin_or_resume(run.config, options, run.changes) as experiment,
        ):
            code = _work(experiment, display, _python_command())
            url = run.url
    if options.address or known.storage:
        _say_where(experiment.run.path, url)
    return code


def _address(known: argparse.Namespace) -> str | None:
    """Return the cluster to work on: that of ``--address``, or the one that runs this as a Ray job."""
    return known.address or job_address()


def _say_where(folder: Path, url: str | None = None) -> None:
    """End the output with where the results are, for somebody who reads it on another machine."""
    if url is not None:
        print(f"Stored:      {url}")
    print(f"Results:     {socket.gethostname()}:{folder.resolve()}")


def _local(path: str) -> str:
    """Return the path of a run or checkpoint to read; one at a URL is fetched first."""
    if not is_url(path):
        return path if os.path.exists(path) else lasting(path)
    from camac_dra.training.runs.mirror import fetch

    refuse_password(path, "--checkpoint")
    folder = working_copy(path, lasting("runs/fetched"))
    fetch(path, folder)
    return str(folder)


def _init(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    refuse_settings(known, overrides)
    from camac_dra.planning.init_command import init

    in_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    print(*init(vars(known), input if in_terminal else None), sep="\n")
    return 0


def _plan(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    refuse_settings(known, overrides)
    # Arrow's default allocator reserves a gigabyte of address space, which `ulimit -v` counts.
    os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
    from camac_dra.planning.progress import Screen
    from camac_dra.planning.report import Plan

    screen = Screen(sys.stdout, sys.stderr)
    try:
        plan = Plan.of_options(vars(known), screen)
        screen.show([plan.text(reading=False)])
        with screen.working() as progress:
            progress.begin("drawing the report")
            page = plan.write(known.output, known.json, _python_command())
    except MemoryError:
        raise TraceError(
            f"{known.file}: there is not enough memory to plan this table: take fewer teams (--agent), fewer "
            "columns (--amount) or longer steps (--step), or export a shorter period"
        ) from None
    print(f"Report:      {page}")
    return 0


def _resume(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    if is_url(known.path):
        raise ConfigurationError(
            "resume: takes a folder; to resume a run at a URL, repeat its command with --storage"
        )
    display = _prepare(quiet=known.quiet)
    from camac_dra.training.experiment import Experiment, SessionOptions

    options = SessionOptions(display, address=_address(known), trust=known.trust)
    with Experiment.resume(_local(known.path), overrides, options) as experiment:
        code = _work(experiment, display)
    if options.address:
        _say_where(experiment.run.path)
    return code


def _train_to_the_end(experiment: Experiment, display: Display, resume: str | None = None) -> int:
    """Train, and return the exit code; ``resume`` replaces the usual command that a signal prints."""
    from camac_dra.training.training_loop import Status

    path = experiment.run.path
    display.say(f"Writing to {path}; curves: {curves_command(path)}")
    status = experiment.train()
    if status is Status.INTERRUPTED:
        latest = experiment.run.checkpoints.latest()
        go_on = resume or _command("resume", path, *_trust(experiment))
        print(f"Stopped with a checkpoint in {latest}\nResume:      {go_on}")
        return SIGNALLED + (experiment.loop.signal_number or 0)
    display.say(f"Training is {status.value} after {experiment.loop.history.iterations} iterations.")
    return 0


def _work(experiment: Experiment, display: Display, resume: str | None = None) -> int:
    """Train, compare, and say where everything is."""
    if code := _train_to_the_end(experiment, display, resume):
        return code
    from camac_dra.training.evaluation.comparison import heuristics_for, rivals_of
    from camac_dra.utils.reporting.progress import show

    config = experiment.config
    names = heuristics_for(config)
    episodes = config.training.evaluation_episodes
    display.say(
        f"Comparing with {rivals_of(config, names)} on {episodes} held-out episode{'s' * (episodes > 1)}"
    )
    show(experiment.judge(names).table())
    print(_whereabouts(experiment))
    return 0


def _who_on_what(known: argparse.Namespace, overrides: dict[str, Any]) -> tuple[Path | None, Config]:
    """Return the checkpoint, if there is one, and the problem: that of ``--config``, or of the checkpoint.

    Raises:
        ConfigurationError: nobody is named who could decide.
    """
    from camac_dra.models.checkpoints import config_text, find_checkpoint, read_manifest
    from camac_dra.models.policy_loading import changed, saved_config

    if known.action_mode is not None and known.policy is not None:
        raise ConfigurationError(f"--action_mode: is for trained agents, got --policy {known.policy}")
    if known.checkpoint is None:
        if known.policy is None:
            raise ConfigurationError(
                "--checkpoint: must be given, or --policy with the name of a simple rule"
            )
        return None, build_config(known.config, overrides, known.size)
    folder = find_checkpoint(_local(known.checkpoint), prefer_best=True)
    text = config_text(read_manifest(folder))
    name = f"{folder}/config.yaml"
    _refuse_what_is_trained(changed(text, name, overrides))

    def problem(settings: dict[str, Any]) -> Config:
        if known.config is not None or known.size is not None:
            return build_config(known.config, settings, known.size)
        return saved_config(text, name, settings, trust=known.trust)

    config = problem(overrides)
    if config.model.bidding == "slack":
        trained = saved_config(text, name, trust=True).model  # nothing that it names is imported here
        if trained.type == "market" and trained.bidding != "slack":  # they keep their own observations
            config = problem({**overrides, "model.bidding": "queue"})
    return folder, config


def _refuse_what_is_trained(overrides: dict[str, Any]) -> None:
    """Raise `ConfigurationError` for settings that a trained policy has already."""
    for name in overrides:
        if re.match(r"(model|training)\.(?!evaluation_|report$)", name):
            raise ConfigurationError(
                f"--{name}: is of the training that made the checkpoint, and has no effect on a trained "
                "policy; must be left out, or trained anew with"
            )


def _evaluate(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    _prepare(quiet=True)
    from camac_dra.deployment.learning.store import SEEN_TIME, has_learned_online
    from camac_dra.deployment.runtime.deploy import log_folder
    from camac_dra.models.heuristics import make_heuristic
    from camac_dra.models.policy_loading import RecordedPolicy, load_policy_for
    from camac_dra.training.evaluation.comparison import heuristics_for, judge
    from camac_dra.training.runs.run_directory import REPORT
    from camac_dra.utils.reporting.progress import show

    if known.record is not None and Path(known.record).suffix != ".hdf5":
        raise ConfigurationError(f"--record: must end in .hdf5, got {known.record!r}")
    folder, config = _who_on_what(known, overrides)
    names = heuristics_for(config, known.heuristics)
    problem = config.environment.held_out()
    policy: RequestPolicy
    if known.policy is not None or folder is None:
        policy = make_heuristic(known.policy, config)
        if known.record is not None:
            raise ConfigurationError(f"--record: is of trained agents, got --policy {known.policy}")
    else:
        policy = load_policy_for(folder, problem, trust=known.trust or config)
        policy.action_mode = known.action_mode or policy.action_mode
        if known.record is not None:
            policy = RecordedPolicy(policy)
    verdict = judge(policy, config, [name for name in names if name != policy.name], known.checkpoint)
    show(verdict.table())  # first: what follows may fail
    caveats = []
    if known.policy is None and folder is not None and has_learned_online(folder):
        caveats.append(SEEN_TIME)
        print(fill(SEEN_TIME, 80, initial_indent="Note:".ljust(13), subsequent_indent=" " * 13))
    if isinstance(policy, RecordedPolicy):
        FileHandler.save(policy.trajectories(), known.record)
    if known.json is not None:
        atomic_write_bytes(known.json, json_bytes({"checkpoint": str(folder), **verdict.to_dict()}))
    if config.training.report:
        from camac_dra.training.evaluation.report import page_of

        path = log_folder(folder, "evaluated") / REPORT
        page = page_of(config, policy, verdict, path.parent.name, again=[_python_command()], caveats=caveats)
        page.write(path)
        print(f"Report:      {path}")
    return 0


def _deploy(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    display = _prepare(quiet=known.quiet)
    from camac_dra.deployment.runtime.deploy import deploy
    from camac_dra.deployment.runtime.ledger import FILE
    from camac_dra.deployment.trial import compare_trial
    from camac_dra.utils.reporting.progress import show

    config, request = _deployment_request(known, overrides)
    log = Path(str(request.log_dir))
    deployed = deploy(config, request, display.say)
    print(deployed.text())
    figures = {"checkpoint": str(request.checkpoint), **deployed.to_dict()}
    if deployed.finished and deployed.grants:
        display.say("Comparing with frozen agents, rules and the optimum on the same time\n")
        comparison = compare_trial(config, request, deployed.grants, _python_command())
        show(comparison.table())
        figures["comparison"] = comparison.to_dict()
    elif config.training.report:
        deployed.page(log.name, _python_command(), as_yaml(config, changed_only=True)).write(
            log / "report.html"
        )
    if known.json is not None:
        atomic_write_bytes(known.json, json_bytes(figures))
    if config.training.report:
        print(f"Report:      {log / 'report.html'}")
    if deployed.learned is not None:
        print(_learned_line(deployed))
    print(f"Log:         {log / FILE}\nCurves:      {curves_command(log)}")
    if request.address:
        _say_where(log)
    return _exit_code(deployed)


def _deployment_request(known: argparse.Namespace, overrides: dict[str, Any]) -> tuple[Config, Request]:
    """Return the problem and the request that the options of ``deploy`` describe."""
    from camac_dra.deployment.runtime.chaos import ChaosSpec
    from camac_dra.deployment.runtime.deploy import Request, lasting_log_folder, log_folder
    from camac_dra.deployment.runtime.deployment import Options

    chaos = ChaosSpec.parse(known.chaos)
    given = ("agents_per_actor", "quorum", "interval", "shadow")
    try:
        options = Options(**{name: getattr(known, name) for name in given}, chaos=chaos)
    except ConfigurationError as error:  # begins with the option's name
        raise ConfigurationError(f"--{error}") from None
    settings = dict(overrides)
    learning_rate = None
    if known.learn and "model.learning_rate" in settings:
        rate = {"model.learning_rate": settings.pop("model.learning_rate")}
        learning_rate = build_config(None, rate).model.learning_rate
    folder, config = _who_on_what(known, settings)
    log = known.log or log_folder(folder)
    if known.learn and known.log is None and known.plant is not None and folder is not None:
        log = lasting_log_folder(folder, known.plant, shadow=known.shadow)
    request = Request(
        checkpoint=folder,
        rule=known.policy,
        seed=known.seed,
        steps=known.steps,
        plant=known.plant,
        options=options,
        address=_address(known),
        log_dir=Path(lasting(str(log))),
        trust=known.trust,
        learn=known.learn,
        learning_rate=learning_rate,
        price_file=known.price,
        action_mode=known.action_mode,
        evict=known.evict,
    )
    return config, request


def _main_job() -> int:
    """Size the example's cluster, train its agents, let them work a summer as Ray actors, and compare."""
    from camac_dra.planning.report import Plan

    plan = Plan.of_options({"file": EXAMPLE})
    print(plan.headline())
    print(f"Plan:        {plan.write(None, None, _command('plan', EXAMPLE))}\n", flush=True)
    config = build_config(MAIN_JOB)
    config = config.with_value("training.output_dir", lasting(config.training.output_dir))
    display = _prepare(quiet=False)
    from camac_dra.deployment.runtime.deploy import Request, deploy
    from camac_dra.deployment.runtime.deployment import Options
    from camac_dra.deployment.trial import RecordedGrants, assumptions, rivals_in_background
    from camac_dra.training.evaluation.comparison import heuristics_for
    from camac_dra.training.experiment import Experiment, SessionOptions
    from camac_dra.utils.reporting.progress import show

    print(*assumptions(config), "", sep="\n", flush=True)
    names = heuristics_for(config)
    with (
        rivals_in_background(config, names) as rivals,
        Experiment.start(config, SessionOptions(display)) as experiment,
    ):
        if code := _train_to_the_end(experiment, display):
            return code
        options = Options(agents_per_actor=None)
        log = experiment.run.path / "deployed"
        request = Request(experiment.best_checkpoint(), options=options, log_dir=log, learn=True)
        deployed = deploy(config, request, display.say)
        display.say(deployed.text())
        if not deployed.finished:
            print(_learned_line(deployed))
            return _exit_code(deployed)
        display.say("Comparing with frozen agents, rules and the optimum on the same twelve weeks\n")
        comparison = experiment.judge(names, learning=RecordedGrants(deployed.grants), rivals=rivals())
        show(comparison.table())
        print(_whereabouts(experiment), _learned_line(deployed), sep="\n")
    return 0


def _learned_line(deployed: Deployed) -> str:
    assert deployed.learned is not None
    return f"Learned:     {deployed.learned.checkpoint} (a --checkpoint for evaluate and deploy)"


def _exit_code(deployed: Deployed) -> int:
    """Return the exit code of a deployment, or raise its failure."""
    if deployed.failure is not None:
        raise deployed.failure
    return SIGNALLED + deployed.signal_number if deployed.signal_number else 0


def _clean(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    refuse_settings(known, overrides)
    from camac_dra.deployment.plants import clean

    cleaned = clean(known.plant)
    print(f"Removed the limits of deploy from {', '.join(cleaned)}" if cleaned else "Nothing to remove")
    return 0


def _scenarios(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    refuse_settings(known, overrides)
    for name, (about, config) in scenarios().items():
        size = f"agents: {config.environment.num_agents}, resources: {config.environment.num_resources}"
        print(f"{name:15}{about.problem}")
        print(f"{'':15}{size}, training: {about.minutes:g} min, data: {about.data}\n")
    print(f"Train one: {_command('--scenario', 'cloud')}")
    return 0


def _validate(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = build_config(known.config, overrides, known.size)
    from camac_dra.training.environments import prove

    prove(config)
    print(f"{known.config}: valid")
    return 0


def _doctor(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    checks = doctor.run_doctor(build_config(known.config, overrides, known.size))
    print(doctor.format_checks(checks))
    return FAILED if any(check.status is doctor.Severity.FAILURE for check in checks) else 0


def _benchmark(known: argparse.Namespace, overrides: dict[str, Any]) -> int:
    display = _prepare(quiet=known.quiet)
    from camac_dra.training.studies.benchmark import carry_out, grid, loggers_of
    from camac_dra.training.studies.benchmark_report import NOTES, Findings
    from camac_dra.utils.reporting.progress import WIDTH, show

    folder = Path(lasting(known.output))
    address = _address(known)
    scenarios, algorithms, loggers = (
        list(dict.fromkeys(filter(None, text.split(","))))
        for text in (known.scenarios, known.algorithms, known.loggers)
    )
    callbacks = loggers_of(loggers)
    scenarios = list(map(os.path.expanduser, scenarios))
    runs = grid(
        scenarios,
        algorithms,
        known.seeds,
        folder,
        overrides,
        known.size,
        display.say,
        on_cluster=bool(address),
    )
    display.say(f"{len(runs)} runs in {folder}; if stopped, the same command resumes")
    failed = carry_out(runs, folder, callbacks, display.say, address)
    for name, reason in failed.items():
        print(f"Failed:      {name}: {reason}")
    found = Findings.of(runs)
    found.write(folder, _python_command())
    show(found.table())
    print(*(fill(line, WIDTH) for line in f"{NOTES}\n{found.answer()}".splitlines()), sep="\n")
    print(f"Report:      {folder / 'report.html'}\nTables:      {folder}/*.csv")
    if address:
        _say_where(folder)
    return FAILED if failed else 0


def _prepare(*, quiet: bool) -> Display:
    """Load torch, and return the progress display."""
    os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")  # Ray starts where we say so, or not at all
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # threads that wait leave the processor to others
    if not quiet:
        sys.stderr.write(f"camac-dra {__version__}: loading torch\n")
    from camac_dra.utils.cluster.ray_session import quiet_ray
    from camac_dra.utils.reporting.progress import make_display

    quiet_ray()
    return make_display(quiet=quiet)


def _whereabouts(experiment: Experiment) -> str:
    from camac_dra.training.runs.run_directory import COMPARISON, REPORT

    run = experiment.run.path
    return "\n".join(
        [
            *([f"Report:      {run / REPORT}"] if (run / REPORT).exists() else []),
            f"Run:         {run} (all figures: {COMPARISON})",
            f"Best policy: {experiment.best_checkpoint()}",
            f"Curves:      {curves_command(run)}",
            f"Evaluate:    {_command('evaluate', '--checkpoint', run, *_trust(experiment))}",
        ]
    )


def _trust(experiment: Experiment) -> list[str]:
    """Return the option without which later commands would not import the code that this run names."""
    from camac_dra.models.policy_loading import code_in

    return ["--trust"] if code_in(experiment.config) else []


def curves_command(run: Path) -> str:
    """Return a command that shows the curves of a run in TensorBoard, ready to copy."""
    return module_command("tensorboard.main", "--logdir", run)


def _command(*arguments: object) -> str:
    return module_command("camac_dra.run", *arguments)


def _python_command() -> str:
    """Return the command that is running."""
    return _command(*sys.argv[1:])


COMMANDS = {
    "train": Command(
        _train,
        "train, evaluate, compare; the default with settings",
        {**CONFIG, **PROCESSES, **WAITING, **CLUSTER, **STORAGE},
    ),
    "scenarios": Command(_scenarios, "list the problems that come with the package"),
    "init": Command(_init, "make a configuration from a CSV of your own demand", INIT),
    "plan": Command(_plan, "say how many units are enough, and who waits", {**PLAN, **FIGURES}),
    "resume": Command(
        _resume,
        "resume a run from its latest checkpoint, or from another one",
        {"path": place("RUN_OR_CHECKPOINT", "where it is"), **TRUST, **PROCESSES, **WAITING, **CLUSTER},
    ),
    "evaluate": Command(
        _evaluate,
        "compare a trained policy with heuristics and the optimum",
        {**WHO, **CONFIG, **EVALUATE, **FIGURES, **TRUST},
    ),
    "deploy": Command(
        _deploy,
        "run trained agents as Ray actors around a plant",
        {**WHO, **CONFIG, **DEPLOY, **FIGURES, **CLUSTER, **TRUST},
    ),
    "clean": Command(_clean, "remove the limits that a lost deploy has left on a plant", CLEAN),
    "benchmark": Command(
        _benchmark,
        "compare algorithms on several problems, over several seeds",
        {**BENCHMARK, **PROCESSES, "--wait": WAITING["--wait"], **CLUSTER},
    ),
    "validate": Command(
        _validate,
        "check a configuration, and that its problem can be built",
        {"config": place("FILE", "YAML or JSON, or one of ours by name"), "--size": CONFIG["--size"]},
    ),
    "doctor": Command(
        _doctor, "say what on this machine would fail, and how to fix it", {**CONFIG, **PROCESSES}
    ),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    if not given or (given[0].startswith("-") and given[0] not in ("-h", "--help", "--version")):
        given = ["train", *given]
    description, _, more = (__doc__ or "").partition("\n\n")
    parser = argparse.ArgumentParser(
        "python -m camac_dra.run", description=description, epilog=more.replace("``", ""), allow_abbrev=False
    )
    parser.add_argument("--version", action="version", version=f"camac-dra {__version__}")
    return run_one_of(COMMANDS, parser, given)


def command() -> int:
    """Be the program ``camac-dra``, which finds the modules of the folder where it is called."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.path.insert(0, os.getcwd())
    gc.set_threshold(*gc.get_threshold()[:2], 200)  # full collections would add 0.6 s to loading torch
    return main(sys.argv[1:]) if sys.argv[1:] else run_command(_main_job)


if __name__ == "__main__":
    sys.exit(command())
