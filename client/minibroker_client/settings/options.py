"""The tables of `transport_options`: the meaning of each option and the transports that use it.

The tables drive the warnings about ignored options and generate docs/transport-options.md. They
include Kombu's options, which either work as in Kombu or are listed with the reason why they are
ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from minibroker.common.advice import meant, warn_user

ALL = "all"
REMOTE = "redis sqs mongodb azureservicebus nats"
SOCKETS = "amqp minibroker"
LEASE = 30.0
"""The default lease duration, in seconds. It also caps `visibility_timeout`."""
_FAMILIES = {
    "amqps": "amqp", "minibrokers": "minibroker", "mongodb+srv": "mongodb", "mqtts": "mqtt",
    "rediss": "redis", "sentinel": "redis", "valkey": "redis", "valkeys": "redis",
}  # fmt: skip
_KNOWN = frozenset(f"{SOCKETS} {REMOTE} file memory mqtt".split())
NUMBERS = frozenset({
    "confirm_window", "connect_retries_timeout", "credit", "interval_max", "interval_start",
    "interval_step", "jitter", "max_retries",
})  # fmt: skip
"""Numeric options. They are validated early, because most are first used during an outage."""
FLAGS = frozenset({"confirm_publish", "create", "deduplicate", "recover"})
"""Boolean options. They are parsed so that the string "false" does not count as true."""


def family_of(scheme: str) -> str:
    """Return the canonical scheme of a backend, for example `redis` for `rediss` or `valkey`."""
    return _FAMILIES.get(scheme, scheme)


@dataclass(slots=True)
class Option:
    """A row in the table of transport options."""

    name: str
    where: str
    """The space-separated URL schemes that the option applies to."""
    text: str
    """The option's meaning or, for an ignored option, the reason why it is ignored."""
    envelope: bool = False
    """Whether the option applies only with `envelope="kombu"`."""

    def is_for_any(self, families: set[str]) -> bool:
        """Return whether the option applies to any of the given scheme families."""
        return self.where == ALL or not families.isdisjoint(self.where.split())


OPTIONS = (
    Option("confirm_publish", ALL, "`publish` waits for the broker's answer"),
    Option("confirm_window", ALL, "so many publishes may wait for it at a time"),
    Option("recover", ALL, "`drain_events` makes a lost connection again by itself"),
    Option("buffer", ALL, "keep publishes until they are confirmed: True, or a dictionary with "
           "`max_messages`, `max_bytes`, `directory`, `fsync`"),
    Option("max_retries", ALL, "how often to try again to connect"),
    Option("interval_start", ALL, "seconds of the first wait between two attempts"),
    Option("interval_step", ALL, "how much longer each further wait is"),
    Option("interval_max", ALL, "the longest wait"),
    Option("jitter", ALL, "which part of each wait is random, 0 to 1"),
    Option("connect_retries_timeout", ALL, "seconds for all attempts together"),
    Option("errback", ALL, "called with the error and the wait after each failure"),
    Option("callback", ALL, "called about every second while it waits"),
    Option("connect_timeout", ALL, "seconds for one attempt, as the argument of `Connection`"),
    Option("heartbeat", ALL, "seconds; 0 for none, by default what the broker proposes"),
    Option("ssl", ALL, "TLS, as the argument of `Connection`"),
    Option("on_blocked", f"{SOCKETS} memory file", "called with the reason when the broker takes "
           "no messages"),
    Option("on_unblocked", f"{SOCKETS} memory file", "called when it takes them again"),
    Option("connection_name", SOCKETS, "shown by the broker"),
    Option("client_properties", SOCKETS, "what the broker is told besides"),
    Option("login_method", SOCKETS, "`PLAIN`, `AMQPLAIN` or `EXTERNAL`"),
    Option("manager_hostname", "amqp", "where RabbitMQ's management API is, for "
           "`connection.manager`"),
    Option("manager_port", "amqp", "its port (15672)"),
    Option("manager_userid", "amqp", "who logs in there"),
    Option("manager_password", "amqp", "with which password"),
    Option("credit", "minibroker", "bytes of deliveries that come ahead of the application "
           "(16 MiB)"),
    Option("fsync", "file", "`always`, `interval:100ms` or `never`"),
    Option("compress", "file", "`lz4`, or None"),
    Option("lease", REMOTE, "seconds after which others get what a killed consumer had"),
    Option("ack_window", REMOTE, "so many acks may wait for a moment, to be sent together"),
    Option("prefix", f"{REMOTE} mqtt", "what the names of keys, queues or topics begin with"),
    Option("create", "sqs azureservicebus", "False: no queue is made or deleted in the service"),
    Option("envelope", "redis sqs mongodb azureservicebus", '`"kombu"`: read and write '
           "Kombu's own messages"),
    Option("master_name", "redis", "which server to ask Sentinel for, where it watches several"),
    Option("sentinel_kwargs", "redis", "how to reach Sentinel: a dictionary with `password`, `ssl` "
           "and others of redis-py"),
    Option("min_other_sentinels", "redis", "so many other Sentinels have to be known to it"),
    Option("region", "sqs", "Amazon's region"),
    Option("predefined_queues", "sqs", "as in Kombu a dictionary with the `url` of each queue by "
           "its name; the first one's `access_key_id`, `secret_access_key` and `region` are for "
           "all, and no queue is made"),
    Option("is_secure", "sqs", "Kombu's name for `ssl`"),
    Option("replicas", "nats", "how many servers keep a message"),
    Option("max_bytes", "nats", "the most bytes of each queue, for accounts that want a limit"),
    Option("deduplicate", "sqs nats", "drop what a publisher sends a second time with the same "
           "`message_id` (SQS: in `.fifo` queues, unless it is False)"),
    Option("client_id", "mqtt", "what the server knows the end by"),
    Option("protocol", "mqtt", '`"5"` or `"3.1.1"`; by default 5, if the server has it. Links that '
           "go both ways need 5"),
    Option("retain", "mqtt", "the server keeps the last message of each topic; a true header "
           "`x-mqtt-retain` asks for that for one message"),
    Option("state_expiry", "mqtt", "seconds that the server keeps messages for a source; for ever "
           "by default. MQTT 5 only"),
    Option("visibility_timeout", "redis sqs", "Kombu's name for `lease`, which is 30 seconds at "
           "most by it: a lease is renewed while its consumer lives"),
    Option("peek_lock_seconds", "azureservicebus", "Kombu's name for `lease`"),
    Option("socket_connect_timeout", "redis", "Kombu's name for `connect_timeout`"),
    Option("global_keyprefix", "redis", "what all keys begin with", envelope=True),
    Option("priority_steps", "redis", "the priorities that have their own lists", envelope=True),
    Option("sep", "redis", "what stands between the name of a queue and a priority", envelope=True),
    Option("queue_name_prefix", "sqs azureservicebus", "what the names of queues begin with",
           envelope=True),
    Option("sqs_base64_encoding", "sqs", "whether bodies are base64", envelope=True),
    Option("messages_collection", "mongodb", "the collection of messages", envelope=True),
    Option("routing_collection", "mongodb", "the collection of bindings", envelope=True),
)  # fmt: skip
"""The supported options."""

_BLOCKS = "messages are waited for without polling"
_VIRTUAL = "redis sqs mongodb azureservicebus"
_RENEWED = "a lease is renewed while its consumer lives, and its message is given back at its end"
_ONE = "each connection has one client of the library, which needs no pool"
_MADE = "exchanges that fan out put a copy into each queue"
_ANSWERED = "a connection that has fallen silent is found by its heartbeats"
KOMBUS = (
    Option("polling_interval", "redis sqs azureservicebus", _BLOCKS),
    Option("polling_interval", "mongodb", "an empty queue is looked at every 5 to 250 ms"),
    Option("wait_time_seconds", "sqs azureservicebus", _BLOCKS),
    Option("body_encoding", _VIRTUAL, "bodies are bytes"),
    Option("deadletter_queue", _VIRTUAL, "a queue has the argument `x-dead-letter-exchange`"),
    Option("read_timeout", "amqp", _ANSWERED),
    Option("write_timeout", "amqp", _ANSWERED),
    Option("socket_settings", "amqp", "keepalive and nodelay are always on"),
    Option("channel_max", "amqp", "what the broker offers is taken"),
    Option("frame_max", "amqp", "what the broker offers is taken"),
    Option("authentication", "amqp", "`login_method` says it"),
    Option("login_response", "amqp", "`login_method` says it"),
    Option("locale", "amqp", "there is `en_US` only"),
    Option("on_open", "amqp", "`connect` returns when the connection is open"),
    Option("on_tune_ok", "amqp", "`connect` returns when the connection is open"),
    Option("ack_emulation", "redis", "acks are always there"),
    *(Option(f"unacked_{name}", "redis", _RENEWED) for name in (
        "key", "index_key", "mutex_key", "mutex_expire", "restore_limit", "restore_interval",
        "restore_throttle")),
    Option("fanout_prefix", "redis", _MADE),
    Option("fanout_patterns", "redis", _MADE),
    Option("queue_order_strategy", "redis", "the queues of a consumer take turns"),
    Option("max_connections", "redis", _ONE),
    Option("client_name", "redis", "Redis shows the client without a name"),
    Option("socket_timeout", "redis", "it is 10 seconds"),
    Option("socket_keepalive", "redis", "a call that has no answer ends after 10 seconds"),
    Option("socket_keepalive_options", "redis", "a call that has no answer ends after 10 seconds"),
    Option("health_check_interval", "redis", "a call that has no answer ends after 10 seconds"),
    Option("retry_on_timeout", "redis", "`max_retries` and the intervals say it"),
    Option("credential_provider", "redis", "`password` may be a function"),
    Option("reauth_check_interval", "redis", "`password` may be a function"),
    Option("sentinel_fanout_compat", "redis", _MADE),
    Option("predefined_exchanges", "sqs", _MADE),
    Option("supports_fanout", "sqs", _MADE),
    Option("sqs-creation-attributes", "sqs", "a queue says what it needs by its arguments"),
    Option("queue_tags", "sqs", "the tags say what was declared"),
    Option("fetch_message_attributes", "sqs", "all of them are"),
    Option("port", "sqs", "the URL has it"),
    Option("regioninfo", "sqs", "`region` says it"),
    Option("client-config", "sqs", "`connect_timeout` and `max_retries` say it"),
    *(Option(f"sts_{name}", "sqs", "boto3 takes a role from its own settings (`AWS_PROFILE`)")
      for name in ("role_arn", "token_timeout", "token_buffer_time")),
    Option("ttl", "mongodb", "a queue says it by its argument `x-expires` or `x-message-ttl`"),
    Option("capped_queue_size", "mongodb", _MADE),
    Option("broadcast_collection", "mongodb", _MADE),
    Option("queues_collection", "mongodb", "`prefix` names the collections"),
    Option("calc_queue_size", "mongodb", "queues are always counted"),
    *(Option(f"default_{name}", "mongodb", "the URL has it")
      for name in ("hostname", "port", "database")),
    Option("uamqp_keep_alive_interval", "azureservicebus", "Azure's library keeps its links alive"),
    *(Option(f"retry_{name}", "azureservicebus", "`max_retries` and the intervals say it")
      for name in ("total", "backoff_factor", "backoff_max")),
    Option("use_lock_renewal", "azureservicebus", _RENEWED),
    Option("max_lock_renewal_duration", "azureservicebus", _RENEWED),
)  # fmt: skip
"""The Kombu options that are ignored, each with the reason."""


class CheckedOptions(dict[str, Any]):
    """Options that have already been validated, so that cloned connections do not warn again."""


_OF_ALL = frozenset(each.name for each in OPTIONS if each.where == ALL)


def checked_options(options: Mapping[str, Any] | None, schemes: Iterable[str]) -> dict[str, Any]:
    """Validate the transport options for the given URL schemes and return a normalized copy.

    Strings are converted to numbers and booleans where needed. An option that no transport uses
    causes a warning. If a third-party transport is involved, only the common options are checked.
    """
    if options is None or isinstance(options, CheckedOptions):
        return CheckedOptions(options or {})
    families = {family_of(scheme) for scheme in schemes}
    checked = CheckedOptions(options)
    for name, value in options.items():
        if families <= _KNOWN:
            if text := _unread(str(name), families, "envelope" in options):
                warn_user(text)
        elif name not in _OF_ALL:
            continue
        if name in FLAGS and isinstance(value, str):
            checked[name] = flag_of(name, value)
        elif name in NUMBERS and value and (isinstance(value, str) or name == "confirm_window"):
            checked[name] = number_of(name, value)
    return checked


def flag_of(name: str, value: object) -> bool:
    """Parse a boolean, which may be a string such as "yes". Raises `ValueError` if it
    is invalid.
    """
    word = str(value).strip().lower()
    if word not in {"true", "yes", "on", "1", "false", "no", "off", "0", ""}:
        raise ValueError(f"{name} is {value!r}, not true or false")
    return word in {"true", "yes", "on", "1"}


def number_of(name: str, value: Any) -> Any:
    """Parse a non-negative number, which may be a string. Raises `ValueError` if it is invalid."""
    with suppress(TypeError, ValueError):
        if float(value) >= 0:
            return int(value) if str(value).strip().isdecimal() else float(value)
    raise ValueError(f"{name} is {value!r}, not a number of 0 or more")


def _unread(name: str, families: set[str], has_envelope: bool) -> str:
    """Return the warning for an ignored option, or an empty string if none is needed.

    Options that belong to other transports cause no warning, because one program may be configured
    for several backends.
    """
    for option in OPTIONS:
        if option.name == name:
            if has_envelope or not option.envelope or not option.is_for_any(families):
                return ""
            return f"the transport option {name!r} is read with envelope='kombu' only"
    kombus = [option for option in KOMBUS if option.name == name]
    if kombus:
        why = next((option.text for option in kombus if option.is_for_any(families)), "")
        return why and f"Kombu's transport option {name!r} is not read: {why}"
    names = [option.name for option in OPTIONS if option.is_for_any(families)]
    return f"no transport reads the option {name!r}{meant(name, names)}"


def resolved(options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the options with `lease` derived from Kombu's equivalent options, if it is not set."""
    if "lease" in options:
        return options
    if options.get("visibility_timeout"):
        return {**options, "lease": min(LEASE, float(options["visibility_timeout"]))}
    if options.get("peek_lock_seconds"):
        return {**options, "lease": float(options["peek_lock_seconds"])}
    return options
