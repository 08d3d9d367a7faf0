"""The commands for policies, runtime parameters and virtual host limits."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from ...rabbitmqadmin.formats import compact_json
from ...rabbitmqadmin.notices import put_setting, warn, warn_of_inactive
from ..command import Command, Context, json_argument
from ..errors import UNAVAILABLE, Failure

POLICY_COLUMNS = ("vhost", "name", "pattern", "apply-to", "definition", "priority")
POLICY_ARGUMENTS = "<name> <pattern> <definition> [--priority N] [--apply-to KIND]"
POLICIES, OPERATOR_POLICIES = "policies", "operator-policies"
LIMITS = "vhost-limits"


def _print(
    context: Context, columns: Sequence[str], rows: list[dict[str, Any]], document: str
) -> None:
    """Print settings with the column `document` as JSON, and warn of those without effect."""
    warn_of_inactive(rows)
    shown = [{**row, document: compact_json(row[document], sort_keys=True)} for row in rows]
    context.out.table(columns, shown)


def _clear(context: Context, *names: str) -> None:
    if not context.node.delete(*names):
        raise Failure(UNAVAILABLE, "Parameter does not exist")


def _set_policy(kind: str, context: Context, name: str, pattern: str, definition: str) -> None:
    noun = "policy" if kind == POLICIES else "operator policy override"
    priority = context.integer("priority", 0)
    context.out.banner(
        f'Setting {noun} "{name}" for pattern "{pattern}" to "{definition}" with priority '
        f'"{priority}" for vhost "{context.vhost}" ...'
    )
    body = {
        "pattern": pattern,
        "definition": json_argument(definition),
        "priority": priority,
        "apply-to": context.options.get("apply-to", "all"),
    }
    put_setting(context.node, kind, context.existing_vhost(), name, body=body)


def _clear_policy(kind: str, context: Context, name: str) -> None:
    noun = "policy" if kind == POLICIES else "operator policy"
    context.out.banner(f'Clearing {noun} "{name}" on vhost "{context.vhost}" ...')
    _clear(context, kind, context.vhost, name)


def _list_policies(kind: str, context: Context) -> None:
    noun = "policies" if kind == POLICIES else "operator policy overrides"
    context.out.banner(f'Listing {noun} for vhost "{context.vhost}" ...')
    rows = context.node.get(kind, context.existing_vhost())
    _print(context, POLICY_COLUMNS, rows, "definition")


# -- Parameters


def _put_parameter(context: Context, component: str, name: str, value: str) -> None:
    body = {"value": json_argument(value)}
    context.node.request("PUT", "parameters", component, context.existing_vhost(), name, body=body)


def _set_parameter(context: Context, component: str, name: str, value: str) -> None:
    context.out.banner(
        f'Setting runtime parameter "{name}" for component "{component}" to "{value}" in vhost '
        f'"{context.vhost}" ...'
    )
    _put_parameter(context, component, name, value)
    if stored := context.node.find("parameters", component, context.vhost, name):
        warn_of_inactive([stored])


def _clear_parameter(context: Context, component: str, name: str) -> None:
    context.out.banner(
        f'Clearing runtime parameter "{name}" for component "{component}" on vhost '
        f'"{context.vhost}" ...'
    )
    _clear(context, "parameters", component, context.vhost, name)


def _list_parameters(context: Context) -> None:
    context.out.banner(f'Listing runtime parameters for vhost "{context.vhost}" ...')
    vhost = context.existing_vhost()
    rows = [row for row in context.node.get("parameters") if row["vhost"] == vhost]
    _print(context, ("component", "name", "value"), rows, "value")


def _set_global_parameter(context: Context, name: str, value: str) -> None:
    context.out.banner(f'Setting global runtime parameter "{name}" to "{value}" ...')
    put_setting(context.node, "global-parameters", name, body={"value": json_argument(value)})


def _clear_global_parameter(context: Context, name: str) -> None:
    context.out.banner(f'Clearing global runtime parameter "{name}" ...')
    _clear(context, "global-parameters", name)


def _list_global_parameters(context: Context) -> None:
    context.out.banner("Listing global runtime parameters ...")
    _print(context, ("name", "value"), context.node.get("global-parameters"), "value")


def _set_cluster_name(context: Context, name: str) -> None:
    context.out.banner(f"Setting cluster name to {name} ...")
    context.node.request("PUT", "cluster-name", body={"name": name})


def _shovel_status(context: Context) -> None:
    context.out.banner(f"Shovel status on node {context.node_name}")
    warn(_why_inactive("shovel"))
    context.out.table(("vhost", "name", "type", "state", "reason"), context.node.get("shovels"))


def _federation_status(context: Context) -> None:
    context.out.banner(f"Listing federation links on node {context.node_name}...")
    warn(_why_inactive("federation-upstream"))
    links = context.node.get("federation-links")
    context.out.result(compact_json(links), links)


def _why_inactive(component: str) -> str:
    from ....model.inactive import PLUGIN_COMPONENTS  # noqa: PLC0415 -- slow to import

    return PLUGIN_COMPONENTS[component]


# -- Virtual host limits


def _set_vhost_limits(context: Context, definition: str) -> None:
    context.out.banner(f'Setting vhost limits to "{definition}" for vhost "{context.vhost}" ...')
    _put_parameter(context, LIMITS, "limits", definition)


def _clear_vhost_limits(context: Context) -> None:
    context.out.banner(f'Clearing vhost "{context.vhost}" limits ...')
    _clear(context, "parameters", LIMITS, context.vhost, "limits")


def _list_vhost_limits(context: Context) -> None:
    context.out.banner(f'Listing limits for vhost "{context.vhost}" ...')
    rows = context.node.get(LIMITS, context.existing_vhost())
    limits = rows[0]["value"] if rows else {}
    context.out.result(compact_json(limits, sort_keys=True) if limits else "", limits)


COMMANDS = (
    Command(f"set_policy {POLICY_ARGUMENTS}", partial(_set_policy, POLICIES)),
    Command("clear_policy <name>", partial(_clear_policy, POLICIES)),
    Command("list_policies", partial(_list_policies, POLICIES)),
    Command(f"set_operator_policy {POLICY_ARGUMENTS}", partial(_set_policy, OPERATOR_POLICIES)),
    Command("clear_operator_policy <name>", partial(_clear_policy, OPERATOR_POLICIES)),
    Command("list_operator_policies", partial(_list_policies, OPERATOR_POLICIES)),
    Command("set_parameter <component> <name> <value>", _set_parameter),
    Command("clear_parameter <component> <name>", _clear_parameter),
    Command("list_parameters", _list_parameters),
    Command("set_global_parameter <name> <value>", _set_global_parameter),
    Command("clear_global_parameter <name>", _clear_global_parameter),
    Command("list_global_parameters", _list_global_parameters),
    Command("shovel_status", _shovel_status),
    Command("federation_status [--only-down]", _federation_status),
    Command("set_cluster_name <name>", _set_cluster_name),
    Command("set_vhost_limits <definition>", _set_vhost_limits),
    Command("clear_vhost_limits", _clear_vhost_limits),
    Command("list_vhost_limits", _list_vhost_limits),
)
