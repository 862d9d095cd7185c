"""Starts a process for each file, which opens it. Once the path GO exists, each writes its name
TIMES times and exits without a close: writers.py GO TIMES NAMES...

Each NAMES is a list of writers that exit together, before those of the next list.
A name with `log` in it is appended to, and one with `lock` is locked first."""

import fcntl
import os
import sys
import time


def start(name: str, times: int) -> tuple[int, int]:
    """Returns the PID of a writer that has opened its file, and a pipe that lets it go on."""
    (opened, report), (wait, go) = os.pipe(), os.pipe()
    if pid := os.fork():
        os.close(report)
        os.close(wait)
        if not os.read(opened, 1):
            sys.exit(f"cannot open {name}")
        os.close(opened)
        return pid, go
    # Keep no other pipe, so that each writer ends if its parent is killed.
    os.dup2(wait, 0)
    os.dup2(report, 1)
    os.closerange(3, go + 1)
    flags = os.O_APPEND if "log" in name else os.O_TRUNC
    file = os.open(name, os.O_WRONLY | os.O_CREAT | flags)
    if "lock" in name:
        fcntl.flock(file, fcntl.LOCK_EX)
    os.write(1, b".")
    if os.read(0, 1):
        os.write(file, f"{name}\n".encode() * times)
    os._exit(0)


def main() -> None:
    go_path, times, *lists = sys.argv[1:]
    groups = [[start(name, int(times)) for name in names.split()] for names in lists]
    print("ready", flush=True)
    while not os.path.exists(go_path):
        time.sleep(0.05)
    for writers in groups:
        for _, go in writers:
            os.write(go, b".")
        for pid, _ in writers:
            os.waitpid(pid, 0)
    print("ended", flush=True)


main()
