"""Opens a session with TLS: kazoo_tls.py HOST:PORT CA CERTIFICATE_AND_KEY"""

import sys
import threading

from kazoo.client import KazooClient
from kazoo.security import make_acl

hosts, authority, certificate = sys.argv[1:]
# With this timeout, no ping helps the client to notice a message that it has overlooked.
client = KazooClient(
    hosts, timeout=600, use_ssl=True, ca=authority, certfile=certificate, keyfile=certificate
)
client.start(timeout=30)
changed = threading.Event()
acl = make_acl("x509", "CN=alice", all=True)
client.create("/python", b"x" * 500_000, acl=[acl])
assert client.get("/python", watch=lambda event: changed.set())[0] == b"x" * 500_000
assert client.get_acls("/python")[0] == [acl]
client.set_async("/python", b"y").get(timeout=30)
assert changed.wait(30)
# Several events and a reply in one write, and more replies than a record holds.
events = threading.Semaphore(0)
transaction = client.transaction()
for name in ["/a", "/b", "/c"]:
    client.exists(name, watch=lambda event: events.release())
    transaction.create(name, b"x" * 3000)
transaction.commit_async().get(timeout=30)
assert all(events.acquire(timeout=30) for _ in range(3))
calls = [client.set_async("/python", b"z")] + [client.get_async("/a") for _ in range(200)]
for call in calls:
    call.get(timeout=30)
client.stop()
