"""Functions for a `ChildProcess` to run."""

import os
import sys
import time
from dataclasses import dataclass


@dataclass
class Note:
    text: str


def echo(receive, send):
    while True:
        message = receive()
        print("stray", flush=True)
        send(message)


def describe(receive, send):
    send((os.getsid(0), os.environ["GREETING"], set(sys.modules)))


def fail(receive, send):
    send(1 / 0)


def hang(receive, send):
    send("started")
    time.sleep(600)
