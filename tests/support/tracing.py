"""Running a function under a trace or profile hook.

The garbage collector is paused meanwhile. Otherwise the hook would also see the finalizers and
weakref callbacks of objects that other tests left behind, and Python cannot propagate an exception
that a hook raises inside one of them.
"""

import gc
import sys


def run_traced(hook, function, *arguments):
    """Call `function` with `hook` as this thread's trace function, and return its result."""
    return _run(sys.gettrace(), sys.settrace, hook, function, arguments)


def run_profiled(hook, function, *arguments):
    """Call `function` with `hook` as this thread's profile function, and return its result."""
    return _run(sys.getprofile(), sys.setprofile, hook, function, arguments)


def _run(previous, install, hook, function, arguments):
    was_collecting = gc.isenabled()
    gc.disable()
    try:
        install(hook)
        return function(*arguments)
    finally:
        try:
            install(previous)
        finally:  # the hook may raise while it is being removed
            if was_collecting:
                gc.enable()
