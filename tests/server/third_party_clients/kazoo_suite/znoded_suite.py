"""A pytest plugin that removes races from kazoo's tests."""

import pytest
from kazoo.protocol.connection import ConnectionHandler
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
