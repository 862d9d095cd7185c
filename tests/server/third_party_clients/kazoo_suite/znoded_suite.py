"""A pytest plugin that removes races from kazoo's tests, and can run them with TLS."""

import os

import pytest
from kazoo.protocol.connection import ConnectionHandler
from kazoo.testing import harness
from kazoo.tests.util import wait


@pytest.fixture(autouse=True)
def reader_before_writer(request, monkeypatch):
    """test_rw_lock starts two threads at once, and hangs unless the reader queues first."""
    if request.node.name != "test_rw_lock":
        return
    acquire = request.cls._thread_lock_acquire_til_event

    def in_order(test, name, lock, event):
        if name == "writer":
            test.make_wait()(lambda: "reader" in lock.contenders())
        acquire(test, name, lock, event)

    monkeypatch.setattr(request.cls, "_thread_lock_acquire_til_event", in_order)


@pytest.fixture(autouse=True)
def request_before_rejection(request, monkeypatch):
    """test_invalid_sasl_auth gets the error it expects only if start() has queued a request by then."""
    if request.node.name != "test_invalid_sasl_auth":
        return
    authenticate = ConnectionHandler._authenticate_with_sasl

    def in_order(connection, host, timeout):
        if connection.sasl_options.get("username") == "baduser":
            wait(lambda: connection.client._queue)
        authenticate(connection, host, timeout)

    monkeypatch.setattr(ConnectionHandler, "_authenticate_with_sasl", in_order)


@pytest.fixture(autouse=True)
def secure_ports(request, monkeypatch, tmp_path):
    """With ZNODEFS_KAZOO_TLS, each session uses the port for TLS of the server that it has chosen."""
    if not os.environ.get("ZNODEFS_KAZOO_TLS"):
        return
    if request.node.name == "test_create_makepath_incompatible_acls":
        pytest.skip("all clients share one certificate, which an `auth` ACL admits too")
    connect = ConnectionHandler._connect

    def with_tls(connection, host, address, port):
        client, cluster = connection.client, harness.CLUSTER or []
        ports = {one.client_port: one.server_info.secure_client_port for one in cluster}
        client.use_ssl = port in ports or port in ports.values()
        if port not in ports:
            return connect(connection, host, address, port)
        files = cluster.get_ssl_client_configuration()
        for option, name in [("certfile", "client_cert"), ("keyfile", "client_key"), ("ca", "ca_cert")]:
            if not (tmp_path / name).exists():
                (tmp_path / name).write_bytes(files[name])
            setattr(client, option, str(tmp_path / name))
        return connect(connection, host, address, ports[port])

    monkeypatch.setattr(ConnectionHandler, "_connect", with_tls)
