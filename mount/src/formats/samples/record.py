"""Records the messages of a release's mount for ../tests.rs: `record.py PROGRAMS VERSION`, as root.

It begins a take-over as the successor, and leaves once it has the state.
"""

import fcntl
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

ADDRESS = "127.0.0.1:7190"


def use(here: Path, there: Path) -> None:
    """Gives a mount state of many kinds. The files stay open until this process ends."""
    script = "mkdir d; echo old > d/replaced; echo kept > d/removed; ln -s d link"
    subprocess.run(["sh", "-ec", script], cwd=here, check=True)
    for name in ("replaced", "removed"):
        os.read(os.open(here / "d" / name, os.O_RDONLY), 2)
    script = "echo new > d/t; mv d/t d/replaced; rm d/removed"
    subprocess.run(["sh", "-ec", script], cwd=there, check=True)
    directory = os.open(here / "d", os.O_RDONLY)
    os.fsync(directory)
    os.listdir(directory)
    os.mkdir(here / f"job@pid={os.getpid()}")
    fcntl.flock(os.open(here / "lock", os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
    os.write(os.open(here / "draft", os.O_WRONLY | os.O_CREAT), b"uncommitted")


def receive(channel: socket.socket) -> bytes:
    length = int.from_bytes(channel.recv(8, socket.MSG_WAITALL), "little")
    return channel.recv(length, socket.MSG_WAITALL)


def record(mountpoint: Path, version: str) -> None:
    device = mountpoint.stat().st_dev
    pattern = rf"@(znodefs/{os.major(device)}:{os.minor(device)}/\w+)"
    name = re.findall(pattern, Path("/proc/net/unix").read_text())[0]
    samples = Path(__file__).parent
    with socket.socket(socket.AF_UNIX) as channel:
        channel.connect("\0" + name)
        receive(channel)  # The version.
        (samples / f"{version}.offer").write_bytes(receive(channel))
        channel.sendall((2).to_bytes(8, "little") + bytes([30, 0]))  # 30 s to quiesce.
        receive(channel)  # Its result.
        channel.recv(1)  # The FUSE device.
        (samples / f"{version}.state").write_bytes(receive(channel))


def main(programs: str, version: str) -> None:
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as running:

        def start(program: str, *arguments: str | Path) -> None:
            process = subprocess.Popen([Path(programs, program), *arguments])
            running.enter_context(process)
            running.callback(process.terminate)

        data, here, there = (Path(temporary, name) for name in ("data", "a", "b"))
        start("znoded", "--standalone", data, "--listen", ADDRESS)
        for mountpoint in (here, there):
            mountpoint.mkdir()
            start("znode-mount", "-f", "-o", "stale=1h", ADDRESS, mountpoint)
            while not mountpoint.is_mount():
                time.sleep(0.1)
        use(here, there)
        record(here, version)


if __name__ == "__main__":
    main(*sys.argv[1:])
