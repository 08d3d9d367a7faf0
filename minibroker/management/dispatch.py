"""The route table, and the call of a handler: its authorization, and its outcome as a response.

Neither this module nor the handlers import Starlette, so `directory_api` works without the
`management` extra.
"""

from __future__ import annotations

from ..core.refs import Gone
from ..errors import AMQPError, MiniBrokerError
from ..model.access import AnswerPending
from .errors import ApiError, api_error_of, bad_request, not_found
from .node import Node
from .permissions import authorize
from .request import ApiRequest, ApiResponse, Resource, json_response
from .routes import (
    client_errors,
    cluster,
    connections,
    definitions,
    exchanges,
    health,
    history,
    inactive_settings,
    jobs,
    messages,
    nodes,
    overview,
    parameters,
    policies,
    queues,
    task_events,
    users,
    vhosts,
)

MODULES = (
    overview, health, vhosts, queues, exchanges, messages, jobs, history, connections, users,
    policies, parameters, inactive_settings, nodes, cluster, definitions, client_errors,
    task_events,
)  # fmt: skip
RESOURCES: tuple[Resource, ...] = tuple(each for module in MODULES for each in module.RESOURCES)
"""The resources under `/api`. The first matching path wins."""
MAX_REASON = 2000
"""The length at which an error's reason is cut. It may quote a value from the request."""


def run_handler(method: str, request: ApiRequest) -> ApiResponse:
    """Authorize and handle a request in the calling thread, which may block. Raises `ApiError`."""
    if request.names.get("node", request.node.name) != request.node.name:
        raise not_found()
    try:
        found = _until_answered(method, request)
        # A reported change must survive a kill. Fetched messages are returned in any case.
        failure = None if method == "GET" else request.node.broker.write_out()
        if failure is not None and not isinstance(found, list):
            raise ApiError(503, "unavailable", f"{failure}. The change may be lost in a restart")
        if isinstance(found, ApiResponse):
            return found
        return ApiResponse(204) if found is None else json_response(200, found)
    except Gone as error:
        raise ApiError(410, "gone", str(error)) from None
    except AMQPError as error:
        raise api_error_of(error) from None
    except (KeyError, MiniBrokerError, TypeError, ValueError) as error:
        if method == "GET":
            raise  # a read request has no input that could be at fault
        # A KeyError means that an object was deleted after its lookup. Its `str` adds quotes.
        raise bad_request(str(error.args[0] if isinstance(error, KeyError) else error)) from None


def _until_answered(method: str, request: ApiRequest) -> object:
    """Run a handler, and repeat it if a check under the broker's lock requires a service."""
    while True:
        try:
            authorize(request)
            request.check_fields(method)
            return request.resource.methods[method](request)
        except AnswerPending as pending:
            pending.fetch()


def method_not_allowed(path: str, method: str) -> ApiError:
    """Return the 405 error for a method that a path lacks."""
    return ApiError(405, "method_not_allowed", f"{path} does not support {method}")


def report_bug(node: Node, operation: str, error: Exception) -> ApiError:
    """Report an unexpected exception to the broker, and return the 500 error for the client."""
    node.broker._model.on_error(f"handling {operation}", error)
    return ApiError(500, "internal_error", "internal error; see the broker's log")


def error_response(refused: ApiError) -> ApiResponse:
    """Return the response for an error, in RabbitMQ's format."""
    if refused.error:
        content = {"error": refused.error, "reason": refused.reason[:MAX_REASON]}
        response = json_response(refused.status, content)
    else:
        response = ApiResponse(refused.status)
    if refused.status == 401:
        response.headers["www-authenticate"] = 'Basic realm="RabbitMQ Management"'
    return response
