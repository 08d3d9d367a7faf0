"""The `list_*` commands whose arguments select the columns."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ..command import Command, Context
from ..errors import USAGE, Failure

Row = dict[str, Any]


@dataclass(slots=True)
class Listing:
    """A list command."""

    resource: str
    """The name of the list in the HTTP API."""
    banner: str
    """The informational line. If it mentions `{vhost}`, the list is limited to a virtual host."""
    default_columns: str
    other_columns: str
    derived: Callable[[Row, str], Row] = lambda *_: {}
    """Returns the columns that differ from the API's, given a row and the node's name."""
    derived_from: str = ""
    """The API's fields that `derived` reads."""
    options: str = ""

    def run(self, context: Context, *words: str) -> None:
        """Print the list. The columns may be separated by spaces or commas."""
        columns = re.findall(r"[^,\s]+", " ".join(words)) or self.default_columns.split()
        known = f"{self.default_columns} {self.other_columns}".split()
        if unknown := [name for name in columns if name not in known]:
            raise Failure(
                USAGE,
                f"Info key(s) {', '.join(unknown)} are not supported; MiniBroker has "
                f"{', '.join(known)}",
            )
        context.out.banner(self.banner.format(vhost=context.vhost, timeout=context.timeout or 60.0))
        path = [self.resource, context.vhost] if "{vhost}" in self.banner else [self.resource]
        found = context.node.find(*path, columns=",".join([*columns, *self.derived_from.split()]))
        rows = [row | self.derived(row, context.node_name) for row in found or ()]
        context.out.table(list(dict.fromkeys(columns)), rows)


def pid_of(name: str, node: str) -> str:
    """Return an identifier that looks like an Erlang process ID, for an object's name."""
    return f"<{node}.1.{zlib.crc32(name.encode())}.0>"


def _queue(row: Row, node: str) -> Row:
    return {
        "pid": pid_of(f"{row['vhost']} {row['name']}", node),
        "arguments": dict(sorted(row["arguments"].items())),
    }


def _binding(row: Row, _: str) -> Row:
    return {
        "source_name": row["source"],
        "source_kind": "exchange",
        "destination_name": row["destination"],
        "destination_kind": row["destination_type"],
    }


def _connection(row: Row, node: str) -> Row:
    protocol, _, version = row["protocol"].rpartition(" ")
    numbers = ",".join(re.findall(r"[0-9]+", version))
    return {
        "pid": pid_of(row["name"], node),
        "node": node,
        "protocol": f"{{{numbers}}}" if protocol == "AMQP" else f"{{'{protocol}',{{{numbers}}}}}",
    }


def _channel(row: Row, node: str) -> Row:
    connection = row["connection_details"]["name"]
    return {"pid": pid_of(row["name"], node), "connection": pid_of(connection, node)}


def _consumer(row: Row, node: str) -> Row:
    channel = row["channel_details"]["name"]
    return {"queue_name": row["queue"]["name"], "channel_pid": pid_of(channel, node)}


LISTINGS = (
    Listing(
        "queues",
        "Timeout: {timeout} seconds ...\nListing queues for vhost {vhost} ...",
        "name messages",
        "durable auto_delete exclusive arguments policy operator_policy pid type state "
        "exclusive_consumer_tag messages_ready messages_unacknowledged messages_ready_ram "
        "messages_unacknowledged_ram messages_ram messages_persistent message_bytes "
        "message_bytes_ready message_bytes_unacknowledged message_bytes_ram "
        "message_bytes_persistent head_message_timestamp consumers consumer_utilisation "
        "consumer_capacity memory leader members online effective_policy_definition",
        _queue,
        "name vhost arguments",
        " [--online] [--local]",
    ),
    Listing(
        "exchanges",
        "Listing exchanges for vhost {vhost} ...",
        "name type",
        "durable auto_delete internal arguments policy",
    ),
    Listing(
        "bindings",
        "Listing bindings for vhost {vhost}...",
        "source_name source_kind destination_name destination_kind routing_key arguments",
        "",
        _binding,
        "source destination destination_type",
    ),
    Listing(
        "connections",
        "Listing connections ...",
        "user peer_host peer_port state",
        "pid name node port host ssl ssl_protocol ssl_key_exchange ssl_cipher ssl_hash "
        "peer_cert_subject peer_cert_issuer peer_cert_validity channels protocol auth_mechanism "
        "vhost timeout frame_max channel_max client_properties recv_oct recv_cnt send_oct "
        "send_cnt send_pend connected_at",
        _connection,
        "name protocol",
    ),
    Listing(
        "channels",
        "Listing channels ...",
        "pid user consumer_count messages_unacknowledged",
        "connection name number vhost transactional confirm messages_uncommitted "
        "acks_uncommitted messages_unconfirmed prefetch_count global_prefetch_count",
        _channel,
        "name connection_details.name",
    ),
    Listing(
        "consumers",
        "Listing consumers in vhost {vhost} ...",
        "queue_name channel_pid consumer_tag ack_required prefetch_count active arguments",
        "activity_status",
        _consumer,
        "queue.name channel_details.name",
    ),
    Listing(
        "feature-flags",
        "Listing feature flags ...",
        "name state",
        "stability provided_by desc doc_url",
    ),
    Listing("vhosts", "Listing vhosts ...", "name", "tracing description tags default_queue_type"),
)
COMMANDS = tuple(
    Command(f"list_{each.resource.replace('-', '_')} [<column>...]{each.options}", each.run)
    for each in LISTINGS
)
