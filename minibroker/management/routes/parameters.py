"""`/api/parameters`, `/api/global-parameters` and `/api/cluster-name`."""

from __future__ import annotations

from ...common.json_values import kind_of
from ...model.inactive import PLUGIN_COMPONENTS, global_parameter_warning, parameter_warning
from ..errors import bad_request, or_not_found
from ..inactive import marked
from ..lists import detailed, listed
from ..permissions import ADMINISTRATOR, MANAGEMENT, POLICYMAKER
from ..request import ApiRequest, Resource, put_response
from ..to_json import VHOST_LIMITS, Row, parameter_rows
from .inactive_settings import put_response_with_warning

# -- Virtual host parameters


def _parameter_rows(request: ApiRequest) -> list[Row]:
    rows = [row for vhost in request.vhosts() for row in parameter_rows(request.broker, vhost)]
    return [row for row in rows if request.names.get("component") in {None, row["component"]}]


def _find_parameter(request: ApiRequest) -> Row | None:
    return next(
        (row for row in _parameter_rows(request) if row["name"] == request.names["name"]), None
    )


def _parameters(request: ApiRequest) -> object:
    return listed(request, list(map(marked, _parameter_rows(request))))


def _parameter(request: ApiRequest) -> object:
    return detailed(request, marked(or_not_found(_find_parameter(request))))


def _validate_put(request: ApiRequest) -> None:
    component = request.names["component"]
    if component in PLUGIN_COMPONENTS:
        request.body.ensure_keys("value")
    elif component != "vhost-limits":
        raise bad_request(f"Validation failed\n\ncomponent {component} not found\n")


def _put_parameter(request: ApiRequest) -> object:
    component, name = request.names["component"], request.names["name"]
    if component == "vhost-limits":
        return _put_limits(request)
    existed, vhost = _find_parameter(request) is not None, request.vhost().name
    value = request.body.fields["value"]
    if not isinstance(value, dict | list):
        raise bad_request(f"value: expected an object or a list, not {kind_of(value)}")
    request.broker._store_parameter(component, name, value, vhost=vhost)
    return put_response_with_warning(existed, parameter_warning(component, name, vhost))


def _put_limits(request: ApiRequest) -> object:
    existed, limits = _find_parameter(request) is not None, request.body.table("value")
    request.body.ensure_keys("value")
    if unknown := limits.keys() - VHOST_LIMITS.keys():
        raise bad_request(f"unknown virtual host limit {min(unknown)!r}")
    vhost = request.vhost()
    request.broker.set_limits(
        vhost.name,
        queues=limits.get("max-queues"),
        exchanges=vhost.limits.exchanges,
        connections=limits.get("max-connections"),
    )
    return put_response(existed)


def _delete_parameter(request: ApiRequest) -> None:
    row, vhost = or_not_found(_find_parameter(request)), request.vhost()
    if row["component"] == "vhost-limits":
        request.broker.set_limits(vhost.name, exchanges=vhost.limits.exchanges)
    elif row["component"] == "operator_policy":
        request.broker.delete_policy(row["name"], vhost=vhost.name, operator=True)
    else:
        request.broker._store_parameter(row["component"], row["name"], None, vhost=vhost.name)


# -- Global parameters


def _globals(request: ApiRequest) -> dict[str, object]:
    always = {"internal_cluster_id": request.node.cluster_id}
    found = {name: value for (_, name), value in request.broker.parameters("", vhost=None).items()}
    return dict(sorted((always | found).items()))


def _global_parameters(request: ApiRequest) -> object:
    rows = [marked({"name": name, "value": value}) for name, value in _globals(request).items()]
    return listed(request, rows)


def _global_parameter(request: ApiRequest) -> object:
    name = request.names["name"]
    return marked({"name": name, "value": or_not_found(_globals(request).get(name))})


def _put_global(request: ApiRequest) -> object:
    request.body.ensure_keys("value")
    name = request.names["name"]
    existed = name in _globals(request)
    request.broker._store_parameter("", name, request.body.fields["value"], vhost=None)
    return put_response_with_warning(existed, global_parameter_warning(name))


def _delete_global(request: ApiRequest) -> None:
    _global_parameter(request)  # raises 404 if it does not exist
    request.broker._store_parameter("", request.names["name"], None, vhost=None)


def _cluster_name(request: ApiRequest) -> object:
    return {"name": request.node.cluster_name}


def _rename_cluster(request: ApiRequest) -> None:
    request.broker._store_parameter("", "cluster_name", request.body.text("name"), vhost=None)


PARAMETER = "/parameters/{component}/{vhost}/{name}"
GLOBAL_PARAMETER = {"GET": _global_parameter, "PUT": _put_global, "DELETE": _delete_global}
RESOURCES = (
    Resource("/parameters", {"GET": _parameters}, POLICYMAKER),
    Resource("/parameters/{component}", {"GET": _parameters}, POLICYMAKER),
    Resource("/parameters/{component}/{vhost}", {"GET": _parameters}, POLICYMAKER),
    Resource(PARAMETER, {"GET": _parameter, "DELETE": _delete_parameter}, POLICYMAKER),
    Resource(PARAMETER, {"PUT": _put_parameter}, POLICYMAKER, _validate_put),
    Resource("/global-parameters", {"GET": _global_parameters}, POLICYMAKER),
    Resource("/global-parameters/{name}", GLOBAL_PARAMETER, POLICYMAKER),
    Resource("/cluster-name", {"GET": _cluster_name}, MANAGEMENT),
    Resource("/cluster-name", {"PUT": _rename_cluster}, ADMINISTRATOR),
)
