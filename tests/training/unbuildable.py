"""A simulator, a network and a policy that cannot be built in other processes while a file exists."""

import os
from contextlib import suppress
from pathlib import Path

from tests.deployment.small_deployments import ConstantPolicy
from tests.rllib.small import Wide
from tests.training.watched_simulators import Watched


def read_fees(trigger, spared):
    """Fail in the first process that finds the file ``trigger``, other than the process ``spared``.

    While the file ``{trigger}.always`` exists, every other process fails.
    """
    mark = Path(f"{trigger}.{os.getpid()}")
    if os.getpid() != spared:
        with suppress(FileNotFoundError):
            Path(trigger).rename(mark)
    if mark.exists() or (os.getpid() != spared and Path(f"{trigger}.always").exists()):
        Path("fees.txt").read_text()


FAILING_LINE = read_fees.__code__.co_firstlineno + 10
MESSAGE = (
    r"failed to start on \S+ \([\d.]+\): FileNotFoundError: \[Errno 2\] [\w ]+: 'fees.txt' "
    rf"\([^()]*unbuildable\.py, line {FAILING_LINE}\)\. Check that this node"
)


class Simulator(Watched):
    def __init__(self, trigger, spared):
        read_fees(trigger, spared)
        super().__init__(os.devnull)


class Network(Wide):
    def __init__(self, input_size, output_size, trigger, spared):
        read_fees(trigger, spared)
        super().__init__(input_size, output_size)


class Policy(ConstantPolicy):
    def __init__(self, trigger, spared):
        read_fees(trigger, spared)
        super().__init__()
        self.arguments = trigger, spared

    def __reduce__(self):
        return Policy, self.arguments
