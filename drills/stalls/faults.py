"""The four stalls. Each is a context manager that lasts as long as its block."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rig import Rig, kafka, run

STALLED_CORE = "1"
STALLED_SINK = "mail"

PTRACE_DETACH = 17
PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207
WAIT_FOR_THREADS = 0x40000000


@contextmanager
def disk(rig: Rig) -> Iterator[None]:
    run("fsfreeze", "--freeze", rig.volume)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", rig.volume)


@contextmanager
def broker(_: Rig) -> Iterator[None]:
    # Every partition has a replica on each broker.
    kafka("pause", "2")
    try:
        yield
    finally:
        kafka("resume", "2")


def ptrace(request: int, thread: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.ptrace(request, thread, None, None) != 0:
        raise OSError(ctypes.get_errno(), f"ptrace of thread {thread} failed")


@contextmanager
def core(rig: Rig) -> Iterator[None]:
    # A signal would stop the whole process. Only a tracer can stop one thread.
    tasks = Path(f"/proc/{rig.node.pid}/task").iterdir()
    thread = min(int(task.name) for task in tasks if (task / "comm").read_text().startswith(f"core-{STALLED_CORE}"))
    ptrace(PTRACE_SEIZE, thread)
    try:
        ptrace(PTRACE_INTERRUPT, thread)
        os.waitpid(thread, WAIT_FOR_THREADS)
        yield
    finally:
        ptrace(PTRACE_DETACH, thread)


@contextmanager
def handler(rig: Rig) -> Iterator[None]:
    rig.sinks_running[STALLED_SINK].clear()
    try:
        yield
    finally:
        rig.sinks_running[STALLED_SINK].set()
