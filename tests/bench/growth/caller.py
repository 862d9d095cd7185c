"""Holds COUNT things of one kind, makes ordinary calls in the working directory, and prints the
mount's median processor time for each, in microseconds: caller.py MOUNT_PID KIND COUNT LOCAL_DIR"""

import contextlib
import ctypes
import fcntl
import os
import resource
import select
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

REPETITIONS = 9
# The mount counts as idle after this time without work. It finds a writer's locks once in 10 ms.
QUIET = 0.012
# The mount checks a directory for flock 50 ms after its opening.
DIRECTORY_PAUSE = 0.06
IN_CREATE = 0x100


def hold(kind: str, count: int, local: Path, stack: contextlib.ExitStack) -> None:
    """Creates the things by which this program differs from a script."""
    if kind == "sockets":
        poll = stack.enter_context(select.epoll())
        for _ in range(count):
            poll.register(stack.enter_context(socket.socket(socket.AF_UNIX)))
    elif kind in ("files", "locks"):
        for number in range(count):
            descriptor = os.open(f"held-{number}", os.O_RDONLY | os.O_CREAT)
            if kind == "locks":
                fcntl.flock(descriptor, fcntl.LOCK_EX)
    elif kind == "directories":
        for number in range(count):
            os.mkdir(f"held-{number}")
            os.open(f"held-{number}", os.O_RDONLY)
    elif kind == "watches":
        libc = ctypes.CDLL(None, use_errno=True)
        inotify = libc.inotify_init()
        for number in range(count):
            (path := local / str(number)).touch()
            if libc.inotify_add_watch(inotify, bytes(path), IN_CREATE) < 0:
                raise OSError(ctypes.get_errno(), "cannot add a watch")
    elif kind == "threads":
        for _ in range(count):
            threading.Thread(target=threading.Event().wait, daemon=True).start()
    elif kind == "processes":
        # They belong to a shell of their own, and end with its input.
        script = f"exec 3<&0; for _ in $(seq {count}); do read -r _ <&3 & done; echo; wait"
        pipe = subprocess.PIPE
        shell = stack.enter_context(subprocess.Popen(["sh", "-c", script], stdin=pipe, stdout=pipe))
        assert shell.stdout is not None
        shell.stdout.readline()
    else:
        raise ValueError(f"unknown kind {kind!r}")


def calls(log: int) -> Iterator[str]:
    """Makes each call, and then yields its name."""
    os.write(log, b"line\n")
    yield "append"
    Path("new").write_bytes(b"value")
    yield "write"
    os.rename("new", "file")
    yield "rename"
    descriptor = os.open("file", os.O_RDONLY)
    yield "open"
    os.read(descriptor, 100)
    yield "read"
    os.close(descriptor)
    yield "close"
    os.stat("log")
    yield "stat"
    descriptor = os.open("short.lock", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    yield "lock"
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    os.close(descriptor)
    yield "unlock"
    os.mkdir("directory")
    yield "mkdir"
    descriptor = os.open("directory", os.O_RDONLY)
    time.sleep(DIRECTORY_PAUSE)
    os.close(descriptor)
    yield "opendir"
    os.rmdir("directory")
    yield "rmdir"


def when_idle(clock: int) -> int:
    """Returns the mount's processor time once it has done the work that follows a call."""
    before, now = -1, time.clock_gettime_ns(clock)
    while now != before:
        time.sleep(QUIET)
        before, now = now, time.clock_gettime_ns(clock)
    return now


def main() -> None:
    mount, kind, count, local = sys.argv[1:]
    # The result of clock_getcpuclockid(3), which Python lacks.
    clock = ~int(mount) << 3 | 2
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    costs: dict[str, list[int]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        hold(kind, int(count), Path(local), stack)
        log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        for _ in range(REPETITIONS):
            before = when_idle(clock)
            for name in calls(log):
                after = when_idle(clock)
                costs[name].append(after - before)
                before = after

    for name, nanoseconds in costs.items():
        print(name, statistics.median(nanoseconds) / 1000)


main()
