"""The HTTP control API that tests in other languages use to drive a test broker.

`serve_control` starts it; see docs/testing-other-languages.md.
"""

from __future__ import annotations

from ..waiting.settling import NotSettled
from .broker_routes import BROKER, CLOCK, SNAPSHOTS
from .endpoint import Endpoint, HttpError
from .fault_routes import FAULTS
from .question_routes import QUESTIONS
from .routing import Request, Route, Table
from .target import BorrowedServer, Target

__all__ = ["BorrowedServer", "Endpoint", "HttpError", "Target", "routes", "serve_control"]


def routes() -> Table:
    """Return the router with all routes of the control API."""
    index = Route("GET", "/", _index, "list all routes")
    return Table([index, *CLOCK, *BROKER, *QUESTIONS, *FAULTS, *SNAPSHOTS])


def _index(_: Target, __: Request) -> object:
    listed = [
        {"method": each.method, "path": each.path, "does": each.said, "fields": each.fields}
        for each in routes().routes
    ]
    return {"minibroker": "test", "routes": listed}


def serve_control(target: Target, host: str = "127.0.0.1", port: int = 0) -> Endpoint:
    """Start the control API for a test broker.

    Raises:
        OSError: The address cannot be bound.
    """
    table = routes()

    def answer(method: str, path: str, fields: dict[str, object]) -> object:
        try:
            target.barrier()
            found = table.answer(target, method, path, fields)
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

    return Endpoint(answer, host, port)
