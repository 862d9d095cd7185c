"""A pytest plugin that removes a race from one of kazoo's tests."""

import pytest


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
