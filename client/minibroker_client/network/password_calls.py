"""Calling a connection's password function in a thread, for the blocking and asyncio shells.

The function usually makes an HTTP request, which must not delay heartbeats or an event loop. Each
call has its own daemon thread, because a call that hangs in an executor would prevent the process
from exiting.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from time import time
from typing import TYPE_CHECKING

from .protocol.shell import PendingAnswer
from .protocol.token_refresh import TokenRefresh

if TYPE_CHECKING:
    from .protocol.connection import ProtocolConnection


def token_refresh_for(
    connection: ProtocolConnection, wake: Callable[[], None]
) -> TokenRefresh | None:
    """Return the `TokenRefresh` for a connection, or `None` if it has no password function.

    `wake` is called from any thread when a call has completed, and must cause a `poll`.
    """
    function = connection.address.password_function
    if function is None or connection.address.options.get("login_method") == "EXTERNAL":
        return None
    return TokenRefresh(connection, partial(_call_in_thread, function, wake), time)


def _call_in_thread(function: Callable[[], str], wake: Callable[[], None]) -> PendingAnswer:
    call = PendingAnswer("connection.update-secret")
    call.callback = wake

    def run() -> None:
        try:
            password = function()
        except Exception as error:  # noqa: BLE001 -- `TokenRefresh` logs it and retries
            call.fail(error)
        except BaseException:  # noqa: BLE001 -- `SystemExit` would end this thread silently
            call.succeed(None)
        else:
            call.succeed(password)

    try:
        threading.Thread(target=run, name="minibroker-password", daemon=True).start()
    except RuntimeError as error:  # no thread is available
        call.fail(error)
    return call
