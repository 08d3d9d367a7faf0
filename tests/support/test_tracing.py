"""Hooks see only the function under test."""

import gc
import sys

import pytest

from .tracing import run_profiled, run_traced

pytestmark = pytest.mark.parametrize("run", [run_traced, run_profiled])


class Cycle:
    def __init__(self):
        self.itself = self

    def __del__(self):
        pass


def make_garbage():
    for _ in range(2 * gc.get_threshold()[0]):
        Cycle()


def test_the_hook_sees_no_finalizers(run):
    names = set()
    run(lambda frame, *_: names.add(frame.f_code.co_name), make_garbage)
    assert "make_garbage" in names
    assert "__del__" not in names


def test_the_previous_state_is_restored_if_the_hook_raises(run):
    def fail(*_):
        raise KeyError

    before = sys.gettrace(), sys.getprofile(), gc.isenabled()
    with pytest.raises(KeyError):
        run(fail, make_garbage)
    assert (sys.gettrace(), sys.getprofile(), gc.isenabled()) == before
