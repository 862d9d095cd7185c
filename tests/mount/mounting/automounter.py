"""Acts as systemd does for an automount point at $MNT, and uses it from another process group."""
import ctypes, fcntl, os, struct, subprocess, threading, time

READY, SET_TIMEOUT, EXPIRE = 0x9360, 0xC0089364, 0x40049366
MISSING, DETACH, IDLE_SECONDS = 5, 2, 8
libc = ctypes.CDLL(None)
place, source = os.environ["MNT"], os.environ["SOURCE"]

# This namespace has copies of other tests' mounts, which could not end while it exists.
for line in open("/proc/self/mounts").readlines():
    if line.split()[2].startswith("fuse."):
        libc.umount2(line.split()[1].encode(), DETACH)

os.setpgid(0, 0)
requests, writer = os.pipe()
options = f"fd={writer},pgrp={os.getpgrp()},minproto=5,maxproto=5,direct"
assert libc.mount(b"systemd-1", place.encode(), b"autofs", 0, options.encode()) == 0
control = os.open(place, os.O_RDONLY)
fcntl.ioctl(control, SET_TIMEOUT, struct.pack("L", IDLE_SECONDS))


def serve():
    while True:
        _, kind, token = struct.unpack_from("iiI", os.read(requests, 4096))
        mount = ["mount", "-t", "znodefs", "-o", "_netdev,x-systemd.automount", source, place]
        subprocess.run(mount if kind == MISSING else ["umount", place])
        fcntl.ioctl(control, READY, token)


def use(script):
    subprocess.run(["sh", "-ec", script], start_new_session=True, check=True)


def expires_within(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            fcntl.ioctl(control, EXPIRE, struct.pack("i", 0))
            return True
        except BlockingIOError:
            time.sleep(0.2)
    return False


threading.Thread(target=serve, daemon=True).start()
use("cat $MNT/@status/events; mkdir $MNT/held@eph")
assert not expires_within(1.5 * IDLE_SECONDS)
use("rmdir $MNT/held; echo kept with an ephemeral znode")
assert expires_within(4 * IDLE_SECONDS)
assert f"{place} fuse" not in open("/proc/self/mounts").read()
print("unmounted without")
