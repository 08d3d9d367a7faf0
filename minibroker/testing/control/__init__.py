"""The HTTP control API that tests in other languages use to drive a test broker.

`serve_control` starts it; see docs/testing/other-languages.md.
"""

from __future__ import annotations

from collections.abc import Callable

from ..settling.settler import NotSettled
from .broker_routes import BROKER_ROUTES, CLOCK_ROUTES, SNAPSHOT_ROUTES
from .endpoint import Endpoint, HttpError
from .fault_routes import FAULT_ROUTES
from .query_routes import QUERY_ROUTES
from .routing import Request, Route, Router
from .target import BorrowedServer, Target

__all__ = ["BorrowedServer", "Endpoint", "HttpError", "Target", "routes", "serve_control"]


def routes() -> Router:
    """Return the router with all routes of the control API."""
    index = Route("GET", "/", _index, "list all routes")
    return Router(
        [index, *CLOCK_ROUTES, *BROKER_ROUTES, *QUERY_ROUTES, *FAULT_ROUTES, *SNAPSHOT_ROUTES]
    )


def _index(_: Target, __: Request) -> object:
    listed = [
        {"method": each.method, "path": each.path, "does": each.description, "fields": each.fields}
        for each in routes().routes
    ]
    return {"minibroker": "test", "routes": listed}


def serve_control(target: Target, host: str = "127.0.0.1", port: int = 0) -> Endpoint:
    """Start the control API for a test broker.

    Raises:
        OSError: The address cannot be bound.
    """
    return Endpoint(control_handler(target), host, port)


def control_handler(target: Target) -> Callable[[str, str, dict[str, object]], object]:
    """Return the function that handles a request, given its method, path and fields."""
    table = routes()

    def handle(method: str, path: str, fields: dict[str, object]) -> object:
        try:
            target.barrier()
            found = table.dispatch(target, method, path, fields)
            target.barrier()
        except NotSettled as error:
            holds = [line.strip() for line in str(error).splitlines()[1:]]
            raise HttpError(409, str(error), {"holds": holds}) from None
        except AssertionError as error:
            raise HttpError(409, str(error)) from None
        except ValueError as error:
            raise HttpError(400, str(error)) from None
        except LookupError as error:
            if type(error) is not LookupError:
                raise
            raise HttpError(404, str(error)) from None
        return found

    return handle
