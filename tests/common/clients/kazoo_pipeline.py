"""Writes without waiting for replies until the file `end` exists: kazoo_pipeline.py HOST:PORT

Fails if the connection is lost, or if a write is not applied exactly once and in order.
"""

import os
import sys

from kazoo.client import KazooClient

client = KazooClient(sys.argv[1], timeout=40)
client.start(timeout=30)
states = []
client.add_listener(states.append)
path = client.create("/pipeline-", sequence=True)
print("ready", flush=True)
version = 0
while not os.path.exists("end"):
    for call in [client.set_async(path, b"") for _ in range(20)]:
        version += 1
        assert call.get(timeout=30).version == version
assert version > 0 and not states, states
client.stop()
