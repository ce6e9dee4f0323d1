"""OR-Tools' CP-SAT through PyJobShop: ``python _cp_sat.py PROBLEM.json CPU_SECONDS`` prints a solution.

It needs its own interpreter, since OR-Tools pins other versions of our dependencies. The problem lists
``options`` as (order, operation, machine, time, set-up, family) in whole numbers, ``due`` by order or null,
and a first solution as ``hint``. A solution lists each operation's (option, start after the set-up).

PyJobShop's set-ups may run before the order arrives, and a machine's first is free, so its problem is easier
than ours. The time for building the model is not counted.
"""

import json
import os
import signal
import sys
import threading
import time
from itertools import pairwise, permutations
from pathlib import Path
from typing import Any

from pyjobshop import Model, ScheduledTask, Solution
from pyjobshop.solvers.ortools.CPModel import CPModel

PORTFOLIO = {"num_workers": 8}  # fewer leave out the large neighbourhood searches
# With set-ups, presolving would take all the time. Only these settings improved a validation book.
NEIGHBOURHOODS_ONLY = {
    "num_workers": 2,
    "use_lns_only": True,
    "cp_model_presolve": False,
    "cp_model_probing_level": 0,
    "symmetry_level": 0,
    "linearization_level": 0,
}


def build_model(problem: dict[str, Any]) -> Model:
    """Return the model, whose modes are the options."""
    model, options = Model(), problem["options"]
    machines = [model.add_machine() for _ in range(1 + max(option[2] for option in options))]
    jobs = [model.add_job(due_date=due) for due in problem["due"] or [None] * (1 + options[-1][0])]
    owners = {operation: order for order, operation, *_ in options}
    tasks = [model.add_task(jobs[order]) for order in owners.values()]
    for first, second in pairwise(owners):
        if owners[first] == owners[second]:
            model.add_end_before_start(tasks[first], tasks[second])
    for _, operation, machine, duration, *_ in options:
        model.add_mode(tasks[operation], machines[machine], duration)
    for index, machine in enumerate(machines):
        own = [(tasks[option[1]], *option[4:]) for option in options if option[2] == index]
        for (before, _, last_family), (after, setup, family) in permutations(own, 2):
            if setup and family != last_family:
                model.add_setup_time(machine, before, after, setup)
    model.set_objective(**{"weight_total_tardiness" if problem["due"] else "weight_makespan": 1})
    return model


def add_hint(model: CPModel, solution: Solution) -> None:
    """Hint a solution. PyJobShop 0.0.9 also hints arcs between distant tasks, which makes it infeasible."""
    model.variables.warmstart(solution)
    by_start = sorted(
        range(len(solution.tasks)), key=lambda task: (solution.tasks[task].start, solution.tasks[task].end)
    )
    hint = model.model.proto.solution_hint
    position = {variable: index for index, variable in enumerate(hint.vars)}
    for machine, sequence in model.variables.sequence_vars.items():
        if sequence.is_active:
            own = [task for task in by_start if machine in solution.tasks[task].resources]
            used = set(pairwise([sequence.DUMMY, *own, sequence.DUMMY]))
            for (first, second), arc in sequence.arcs.items():
                if first != second:
                    hint.values[position[arc.index]] = int((first, second) in used)


def interrupt_at(cpu_seconds: float) -> None:
    """Stop the solver, whose own limit counts wall-clock time."""
    while time.process_time() < cpu_seconds:
        time.sleep(0.05)
    os.kill(os.getpid(), signal.SIGINT)


def main() -> None:
    """Solve the problem, and print the result as JSON."""
    problem = json.loads(Path(sys.argv[1]).read_text())
    data, options = build_model(problem).data(), problem["options"]
    hint = [
        ScheduledTask(option, [options[option][2]], start, start + options[option][3])
        for option, start in problem["hint"]
    ]
    model = CPModel(data)
    add_hint(model, Solution(data, hint))
    started = time.process_time()
    threading.Thread(target=interrupt_at, args=[started + float(sys.argv[2])], daemon=True).start()
    result = model.solve(**(NEIGHBOURHOODS_ONLY if data.constraints.setup_times else PORTFOLIO))
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    found = [(task.mode, task.start) for task in result.best.tasks]
    seconds = time.process_time() - started
    print(json.dumps({"solution": found, "objective": result.objective, "CPU s": seconds}))


if __name__ == "__main__":
    main()
