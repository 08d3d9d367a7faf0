"""`/api/policies` and `/api/operator-policies`."""

from __future__ import annotations

from dataclasses import asdict
from functools import partial

from ...common.time_slices import run_in_slices
from ...model.inactive import policy_warning
from ...model.policy import Policy
from ...model.policy_preview import preview_policies
from ..errors import bad_request, not_found, or_not_found
from ..from_json import JsonObject, wrong_type
from ..inactive import marked
from ..lists import detailed, listed
from ..permissions import ADMINISTRATOR, MANAGEMENT, POLICYMAKER, Permission
from ..request import ApiRequest, Resource
from ..to_json import Row, policy_row, policy_rows
from .inactive_settings import put_response_with_warning


def _find(operator: bool, request: ApiRequest) -> Row | None:
    vhost = request.vhost()
    policy = vhost.policies.get(request.names["policy"], operator)
    return None if policy is None else policy_row(vhost, policy)


def _policies(operator: bool, request: ApiRequest) -> object:
    return listed(request, list(map(marked, policy_rows(request.vhosts(), operator))))


def _policy(operator: bool, request: ApiRequest) -> object:
    return detailed(request, marked(or_not_found(_find(operator, request))))


def _validate(body: JsonObject) -> None:
    body.ensure_keys("pattern", "definition")
    if not body.table("definition"):
        raise bad_request("Validation failed\n\nno policy provided\n")
    if isinstance(priority := body.fields.get("priority"), str):
        raise wrong_type("priority", "an integer", priority)


def _put(operator: bool, request: ApiRequest) -> object:
    vhost, name, body = request.vhost(), request.names["policy"], request.body
    existed = vhost.policies.get(name, operator) is not None
    _validate(body)
    changed = request.broker._store_policy(
        name,
        body.text("pattern"),
        body.table("definition"),
        vhost=vhost.name,
        priority=body.number("priority", 0),
        apply_to=body.text("apply-to", "all"),
        operator=operator,
    )
    run_in_slices(request.broker._model.lock, partial(next, vhost.apply_policies(*changed), False))
    warning = policy_warning(name, body.table("definition"), vhost.name)
    return put_response_with_warning(existed, warning)


def _delete(operator: bool, request: ApiRequest) -> None:
    vhost, name = request.vhost().name, request.names["policy"]
    if not request.broker.delete_policy(name, vhost=vhost, operator=operator):
        raise not_found()


def _preview_put(request: ApiRequest) -> object:
    body = request.body
    _validate(body)
    policy = Policy(
        request.names["policy"],
        body.text("pattern"),
        body.table("definition"),
        body.number("priority", 0),
        body.text("apply-to", "all"),
    )
    policy.check(request.vhost().profile, operator=False)
    return _preview(request, policy)


def _preview_delete(request: ApiRequest) -> object:
    or_not_found(_find(False, request))
    return _preview(request, None)


def _preview(request: ApiRequest, replacement: Policy | None) -> object:
    """Return the queues that would be affected if the path's policy were replaced or deleted."""
    vhost = request.vhost()
    with vhost.lock:
        proposed = vhost.policies.copy()
    proposed.delete(request.names["policy"])
    if replacement is not None:
        proposed.set(replacement)
    return {"queues": list(map(asdict, preview_policies(vhost, proposed, replacement)))}


def _resources(path: str, permission: Permission, operator: bool) -> list[Resource]:
    of_one = {"GET": _policy, "PUT": _put, "DELETE": _delete}
    methods = {method: partial(handler, operator) for method, handler in of_one.items()}
    return [
        Resource(path, {"GET": partial(_policies, operator)}, MANAGEMENT),
        Resource(path + "/{vhost}", {"GET": partial(_policies, operator)}, MANAGEMENT),
        Resource(path + "/{vhost}/{policy}", methods, permission),
    ]


PREVIEW = {"PUT": _preview_put, "DELETE": _preview_delete}
"""Dry runs. RabbitMQ does not have their path, so they can never change a policy there."""
RESOURCES = (
    Resource("/policies-preview/{vhost}/{policy}", PREVIEW, POLICYMAKER),
    *_resources("/policies", POLICYMAKER, operator=False),
    *_resources("/operator-policies", ADMINISTRATOR, operator=True),
)
