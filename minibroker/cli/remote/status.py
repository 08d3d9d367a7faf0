"""The `status` command: a broker's version, totals, listeners and bridge links."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from ...admin.api import Api, Unreachable
from .text import as_text, print_json, print_warnings


def run_status(api: Api, options: Namespace) -> int:
    """Print the broker's status. Return 1 if a bridge link is not forwarding, and otherwise 0."""
    overview = api.get("overview")
    if options.json:
        print_json(overview)
    else:
        _print_status(api, overview)
    return int(not all(link["healthy"] for link in overview.get("minibroker_links", ())))


def _print_status(api: Api, overview: Any) -> None:
    rows = list(_overview(overview))
    width = max(len(name) for name, _ in rows)
    print(*(f"{name:<{width}}  {as_text(value)}" for name, value in rows), sep="\n")
    if reason := overview.get("minibroker_blocked"):
        print_warnings([f"publishers are blocked: {reason}"])
    if "minibroker_version" in overview:
        try:
            print_warnings(api.get("inactive-settings"))
        except Unreachable as error:  # the status of another release is still valid
            print_warnings([str(error)])


def _overview(found: Any) -> Iterator[tuple[str, object]]:
    version = found.get("product_version") or found.get("rabbitmq_version")
    product = f"{found.get('product_name') or 'RabbitMQ'} {version}"
    ours = found.get("minibroker_version")
    yield "broker", product if ours is None else f"MiniBroker {ours}, emulating {product}"
    yield "node", found.get("node") or found.get("cluster_name")
    totals, objects = found.get("queue_totals") or {}, found.get("object_totals") or {}
    yield "ready", totals.get("messages_ready", 0)
    yield "unacked", totals.get("messages_unacknowledged", 0)
    if dropped := found.get("minibroker_dropped"):
        shares = ", ".join(
            f"{it['messages_dropped']} from {it['name']}" for it in dropped["queues"]
        )
        yield "dropped", f"{dropped['total']} by length limits ({shares})"
    for name in ("queues", "exchanges", "connections", "channels", "consumers"):
        yield name, objects.get(name, 0)
    for each in found.get("listeners") or ():
        yield "listener", f"{each.get('protocol')} on {each.get('ip_address')}:{each.get('port')}"
    for link in found.get("minibroker_links", ()):
        yield "link", _describe(link)
        if link["last_error"]:
            yield "", f"last error: {link['last_error']}"


def _describe(link: Any) -> str:
    where = "" if link["vhost"] == "/" else f" of vhost {link['vhost']}"
    source = f"queue {link['queue']}{where}" if link["queue"] else "from MQTT"
    text = f"{link['name']}: {link['state']}, {source}"
    if link["backlog"] is not None:
        text += f", backlog {link['backlog']}"
    if link["oldest_age"] is not None:
        text += f", oldest message {timedelta(seconds=round(link['oldest_age']))}"
    return text
