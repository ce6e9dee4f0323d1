"""A child process exchanges messages, starts without the package, and ends with its parent's pipe."""

import os
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from camac_dra.utils.child_process import ChildProcess
from tests.utils import small_children

DEADLINE = 30.0


def test_messages_pass_despite_stray_output(capfd, root):
    with closing(ChildProcess(small_children.echo, variables={"PYTHONPATH": str(root)})) as child:
        for message in (None, b"x" * 2**20, small_children.Note("of the child's own module")):
            child.send(message)
            assert child.receive() == message
    assert capfd.readouterr() == ("", "stray\n" * 3)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no sessions")
def test_child_has_its_own_session_and_imports_no_package():
    with closing(ChildProcess(small_children.describe, variables={"GREETING": "hello"})) as child:
        session, greeting, modules = child.receive()
        assert child.process.wait(DEADLINE) == 0
    assert session != os.getsid(0)
    assert greeting == "hello"
    assert not {"camac_dra", "tests"} & modules


@pytest.mark.parametrize("quiet", [False, True])
def test_error_ends_the_child(capfd, quiet):
    with closing(ChildProcess(small_children.fail, quiet=quiet)) as child:
        with pytest.raises(OSError, match="exited"):
            child.receive()
        assert child.process.wait(DEADLINE) == 1
    assert ("ZeroDivisionError" in capfd.readouterr().err) is not quiet


@pytest.mark.parametrize(
    ("data", "status"),
    [(b"", 0), (pickle.dumps("x" * 100)[:50], 0), (b"cno_such_module\nname\n.", 1)],
    ids=["closed", "cut off", "unreadable"],
)
def test_only_an_unreadable_message_is_an_error(capfd, data, status):
    with closing(ChildProcess(small_children.echo)) as child:
        child.process.communicate(data, DEADLINE)
        assert child.process.returncode == status
    assert ("Traceback" in capfd.readouterr().err) is bool(status)


def test_busy_child_exits_when_the_parents_pipe_closes():
    with closing(ChildProcess(small_children.hang)) as child:
        child.receive()
        child.process.stdin.close()
        assert child.process.wait(DEADLINE) == 0


def test_closing_aborts_pending_and_later_calls():
    with ThreadPoolExecutor() as pool, closing(ChildProcess(small_children.hang)) as child:
        child.receive()
        pending = pool.submit(child.receive)
    with pytest.raises(OSError, match="exited"):
        pending.result()
    with pytest.raises(OSError, match="exited"):
        child.send("late")
