"""`on_fork` notifies objects in a forked child, without keeping them alive."""

import os
import weakref

from minibroker.common.forks import on_fork

from ..support.forking import FORK_MARKS, run_in_fork

pytestmark = FORK_MARKS


class Listener:
    def __init__(self):
        self.parents = []

    def record(self, parent):
        self.parents.append(parent)


def test_a_method_is_called_once_and_only_in_the_child():
    listener = Listener()
    on_fork(listener.record)
    on_fork(listener.record)
    assert run_in_fork(lambda: str(listener.parents)) == str([os.getpid()])
    assert listener.parents == []


def test_a_registered_method_does_not_keep_its_object_alive():
    listener = Listener()
    on_fork(listener.record)
    reference = weakref.ref(listener)
    del listener
    assert reference() is None
