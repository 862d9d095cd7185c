"""Opens a session with TLS: kazoo_tls.py HOST:PORT CA CERTIFICATE_AND_KEY"""

import sys
import threading

from kazoo.client import KazooClient
from kazoo.security import make_acl

hosts, authority, certificate = sys.argv[1:]
client = KazooClient(
    hosts, use_ssl=True, verify_certs=True, ca=authority, certfile=certificate, keyfile=certificate
)
client.start(timeout=30)
changed = threading.Event()
acl = make_acl("x509", "CN=alice", all=True)
client.create("/python", b"x" * 500_000, acl=[acl])
assert client.get("/python", watch=lambda event: changed.set())[0] == b"x" * 500_000
assert client.get_acls("/python")[0] == [acl]
client.set("/python", b"y")
assert changed.wait(30)
client.stop()
