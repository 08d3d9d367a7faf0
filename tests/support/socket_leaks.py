"""A pytest plugin that attributes a leaked socket to the code that opened it.

Python warns about an unclosed socket when it collects it, which fails whichever test is running
then. That can be hundreds of tests after the leak. The plugin therefore decides when a socket is
opened:

- The AMQP libraries below leak sockets when a connection is lost, which many tests cause.
  Their sockets are closed without a warning.
- Any other socket still causes the warning, which names the line and the test that opened it.
"""

import _socket
import os
import socket
import sys

import pytest

LEAKING_LIBRARIES = {"amqp", "amqpstorm", "pika", "rabbitpy"}


class _LibrarySocket(socket.socket):
    __slots__ = ()
    __del__ = _socket.socket.close


def pytest_configure(config):
    initialize, describe = socket.socket.__init__, socket.socket.__repr__
    origins = {}  # by file descriptor, because a socket cannot have new attributes

    def initialize_with_origin(self, *arguments, **named):
        initialize(self, *arguments, **named)
        frame = sys._getframe(1)
        while frame.f_back and _package(frame) in sys.stdlib_module_names:
            frame = frame.f_back
        if _package(frame) in LEAKING_LIBRARIES and type(self) is socket.socket:
            self.__class__ = _LibrarySocket
        test = os.environ.get("PYTEST_CURRENT_TEST", "no test")
        origins[self.fileno()] = f" opened at {frame.f_code.co_filename}:{frame.f_lineno} in {test}"

    def describe_with_origin(self):
        return describe(self) + origins.get(self.fileno(), "")

    patches = pytest.MonkeyPatch()
    patches.setattr(socket.socket, "__init__", initialize_with_origin)
    patches.setattr(socket.socket, "__repr__", describe_with_origin)
    config.add_cleanup(patches.undo)


def _package(frame):
    return frame.f_globals.get("__name__", "").partition(".")[0]
