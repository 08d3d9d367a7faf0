"""`/api/inactive-settings`, and the status of shovels and federation links, which never run."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ...common.advice import list_choices
from ...common.text_values import split_commas
from ...common.unix_time import utc_datetime
from ...model.inactive import parameter_warning, policy_warning, queue_argument_warning
from ...model.users import IMPERSONATOR
from ..definitions.credentials import user_tags
from ..inactive import log_warnings, stored_warnings
from ..lists import listed
from ..login import TAGS
from ..permissions import MANAGEMENT
from ..request import ApiRequest, ApiResponse, Resource, put_response
from ..to_json import Row

MAX_CHECKED = 100
"""The number of arguments, and of tags, that a preview checks. Each suggestion takes time."""


def put_response_with_warning(existed: bool, warning: str | None) -> ApiResponse:
    """Return the response to a PUT, and log any warning. Clients expect an empty body."""
    response = put_response(existed)
    if warning is not None:
        log_warnings([warning])
        text = warning.strip().encode("ascii", "backslashreplace").decode()
        response.headers["minibroker-warning"] = text
    return response


def _warnings(request: ApiRequest) -> object:
    return stored_warnings(request.broker, request.vhosts())


def _preview(request: ApiRequest) -> object:
    """Return the warnings for the `queue_arguments` and the `user` that a client might save."""
    keys, user = request.body.table("queue_arguments"), request.body.inner("user")
    profile = request.broker.profile
    found = [queue_argument_warning(key, profile) for key in islice(keys, MAX_CHECKED)]
    found += islice(_user_warnings(user.text("name", ""), user_tags(user)), MAX_CHECKED)
    return [each for each in found if each is not None]


def _user_warnings(name: str, tags: str | list[str]) -> Iterator[str]:
    """Yield a warning for a user name that cannot log in, and for each tag without effect."""
    if ":" in name:
        yield (
            f"user {name!r:.100} cannot log in to the web UI or the HTTP API: "
            "in HTTP authentication, a colon ends the user name"
        )
    known = (*TAGS, IMPERSONATOR)
    for tag in split_commas(tags) if isinstance(tags, str) else tags:
        if tag not in known:
            yield f"tag {tag!r:.100} has no effect{list_choices(tag[:100], known)}"


def _start_time(request: ApiRequest) -> str:
    return f"{utc_datetime(request.broker.started_at / 1000):%Y-%m-%d %H:%M:%S}"


def _shovels(request: ApiRequest) -> object:
    """List each shovel as RabbitMQ lists one that failed to start."""
    rows = [
        {
            "node": request.node.name,
            "vhost": vhost.name,
            "name": name,
            "timestamp": _start_time(request),
            "type": "dynamic",
            "state": "terminated",
            "reason": parameter_warning(component, name, vhost.name),
        }
        for vhost in request.vhosts()
        for component, name in request.broker.parameters("shovel", vhost=vhost.name)
    ]
    return listed(request, rows)


def _federation_links(request: ApiRequest) -> object:
    """List one failed link for each exchange and queue that a federation policy applies to."""
    rows: list[Row] = []
    for vhost in request.vhosts():
        with vhost.lock:
            policies, exchanges = vhost.policies.copy(), list(filter(None, vhost.exchanges))
            queues = list(vhost.queues.values())
        matches = [("exchange", name, policies.match_exchange(name)) for name in exchanges]
        matches += [("queue", it.name, policies.match_queue(it.name, it.kind)) for it in queues]
        rows += [
            {
                "node": request.node.name,
                "vhost": vhost.name,
                "type": kind,
                kind: name,
                "upstream": policy.definition[key],
                f"upstream_{kind}": name,
                "id": f"{kind} {name}",
                "uri": "",  # reading the parameter requires the policymaker tag
                "timestamp": _start_time(request),
                "status": "error",
                "error": policy_warning(policy.name, policy.definition, vhost.name),
            }
            for kind, name, policy in matches
            for key in ("federation-upstream", "federation-upstream-set")
            if policy is not None and key in policy.definition
        ]
    return listed(request, rows)


RESOURCES = (
    Resource("/inactive-settings", {"GET": _warnings}, MANAGEMENT),
    Resource("/inactive-settings-preview", {"POST": _preview}, MANAGEMENT),
    Resource("/shovels", {"GET": _shovels}, MANAGEMENT),
    Resource("/shovels/{vhost}", {"GET": _shovels}, MANAGEMENT),
    Resource("/federation-links", {"GET": _federation_links}, MANAGEMENT),
    Resource("/federation-links/{vhost}", {"GET": _federation_links}, MANAGEMENT),
)
