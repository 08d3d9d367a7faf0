"""Classifies the keys that MiniBroker does not translate.

A key restricts access if it limits who may log in, from where and how, or the operations and the
number of objects that clients may use. Such a key stops the start, unless its value restricts
nothing. `tests/interop/test_rabbitmq_conf.py` checks these tables against RabbitMQ's schema.
"""

from __future__ import annotations

import re
from operator import methodcaller

from ...common.advice import closest_match
from ...server.protocols import (
    MANAGEMENT,
    METRICS,
    MQTT,
    OPTIONAL_SECTIONS,
    PROTOCOLS,
    ListenerProtocol,
)
from ..option_table import OPTIONS
from .configuration import Configuration, Remedy

REMOVE = Remedy()


def _without(protocol: ListenerProtocol) -> Remedy:
    """Return the remedy for a restriction that matters only if a protocol is served."""
    off = "none" if protocol.switch == protocol.option else "no"
    option = f", or pass --{protocol.switch} {off}" if protocol.switch else " to run without it"
    return Remedy(f"remove the line{option}", methodcaller("serves", protocol))


WITHOUT_MANAGEMENT, WITHOUT_METRICS = _without(MANAGEMENT), _without(METRICS)
_MESSAGING = [each for each in PROTOCOLS if each.plugin and not each.is_default]
_WEBSOCKETS = [each for each in PROTOCOLS if each.carries]
USE_DEFINITIONS = Remedy("remove the line, and use a local definitions file instead")
NEVER = "(?!)"

RESTRICTIONS: tuple[tuple[str, str, Remedy], ...] = (
    (r"credential_validator\.validation_backend", r"\w*_accept_everything", REMOVE),
    (r"default_(users|limits)\..+", NEVER, USE_DEFINITIONS),
    (r"definitions\.import_backend", r"local|\w*local_filesystem", USE_DEFINITIONS),
    (r"definitions\.https\.url", NEVER, USE_DEFINITIONS),
    (r"proxy_protocol", "false", REMOVE),  # clients of a local proxy would count as local
    (r"ssl_options\.crl_check", "false", REMOVE),
    (r"management\.(ssl|listener\.ssl_opts)\.crl_check", "false", WITHOUT_MANAGEMENT),
    (r"prometheus\.ssl\.crl_check", "false", WITHOUT_METRICS),
    (r"trust_store\..+", NEVER, REMOVE),
    (r"amqp1_0\.default_user", "guest", Remedy("use anonymous_login_user instead")),
    (r"channel_max_per_node|consumer_max_per_channel|vhost_max", "infinity", REMOVE),
    (r"cluster_exchange_limit|runtime_parameters\.limits\..+", "infinity", REMOVE),
    (r"(queue|exchange)_types\.\w+\.enabled", "true", REMOVE),
    (r"management\.(disable_basic_auth|require_auth_for_api_reference)", "false",
     WITHOUT_MANAGEMENT),
    (r"management\.restrictions\.operator_policy_changes\.disabled", "false", WITHOUT_MANAGEMENT),
    (r"management\.login_session_timeout", NEVER, WITHOUT_MANAGEMENT),
    (r"prometheus\.authentication\.enabled", "false", WITHOUT_METRICS),
    (r"mqtt\.ssl_cert_client_id_from", NEVER, _without(MQTT)),
    *((re.escape(f"{it.section}proxy_protocol"), "false", _without(it)) for it in _MESSAGING),
    *((re.escape(f"{it.section}max_connections"), "infinity", _without(it)) for it in _WEBSOCKETS),
)  # fmt: skip
"""Patterns for keys that restrict access and for their values that do not, and the remedy."""
FIXED_LIMITS = {"session_max_per_connection": 64, "link_max_per_session": 256}
"""MiniBroker's own values for some limits. It cannot enforce lower ones."""
ALWAYS_IN_EFFECT = {"log.console"}
"""Keys that are ignored without a warning, because MiniBroker always behaves that way."""

_HTTP_TUNING = (
    r"(compress|(idle|inactivity|request|shutdown)_timeout|max_keepalive|cowboy_opts\..+)"
)
_HTTP_SECTIONS, _MESSAGING_SECTIONS, _WEBSOCKET_SECTIONS = (
    "|".join(re.escape(each.section) for each in protocols)
    for protocols in ([each for each in PROTOCOLS if each.is_http], _MESSAGING, _WEBSOCKETS)
)
TLS_PREFIX = rf"(ssl_options|({_HTTP_SECTIONS})ssl|management\.listener\.ssl_opts)"
"""A pattern for the sections that contain TLS options."""
HARMLESS = (
    # The cluster and the Erlang runtime
    r"(cluster_(formation|partition_handling|tags)|node_tags|distribution|erlang|raft|aws)(\..+)?",
    r"cluster_keepalive_interval|nodename|distributed_cookie|net_ticktime|delegate_count",
    r"(metadata_store|sysmon_handler|credentials_obfuscation|socket_writer|product)\..+",
    r"(mnesia_table_loading|mirroring_sync|background_gc)_\w+|queue_(master|leader)_locator",
    r"default_worker_pool_size|hipe_compile|prevent_startup_if_node_was_reset|motd_file",
    # Resources, storage, queues, statistics and logging
    r"vm_memory_(high_watermark_paging_ratio|calculation_strategy)|memory_monitor_interval",
    r"total_memory_available_override_value|vhost_restart_strategy",
    r"message_store_shutdown_timeout|queue_index_embed_msgs_below|collect_statistics(_interval)?",
    r"(classic_queue|quorum_queue|default_policies|deprecated_features|message_interceptors)\..+",
    r"(log|management_agent)\..+",
    # Plugins that MiniBroker does not have, and keys that need one of the restrictions above
    r"(stream|shovel|federation|tracing|event_exchange|amqp1_0)\..+",
    r"auth_(ldap|http|oauth2|cache)\..+|credential_validator\.(min_length|regexp)",
    r"definitions\.(hashing|tls)\..+|ssl_options\.crl_sources\..+|mqtt\.ssl_cert_login_san_\w+",
    # Sockets, sizes and timeouts
    rf"({_MESSAGING_SECTIONS})?(num_acceptors\..+|tcp_listen_options(\..+)?)",
    rf"({_WEBSOCKET_SECTIONS})(tcp\.backlog|(ssl|cowboy_opts|ws_opts)\..+|use_file_handle_cache)",
    r"reverse_dns_lookups|initial_frame_max|ssl_handshake_timeout|ssl_allow_poodle_attack",
    rf"{TLS_PREFIX}(\.(cert|key\.\w+|cacerts\..+|psk_identity|dh|dhfile|log_\w+))?",
    rf"{TLS_PREFIX}\.(honor_\w+_order|client_renegotiation|secure_renegotiate|reuse_sessions)",
    rf"{TLS_PREFIX}\.(bypass_pem_cache|backlog|hibernate_after|ssl_cert_login_from)",
    # MQTT and STOMP
    r"mqtt\.disconnect_on_unauthorized",
    r"mqtt\.(prefetch|sparkplug|retained_message_store\w*|login_timeout|durable_queue_type)",
    r"mqtt\.(mailbox_soft_limit|max_packet_size_\w+|topic_alias_maximum|message_interceptors\..+)",
    r"stomp\.(hide_server_info|login_timeout)",
    # HTTP
    rf"(management\.(tcp|ssl|listener(\.server)?)|prometheus\.(tcp|ssl))\.{_HTTP_TUNING}",
    r"management\.(http_log_dir|http\.max_body_size|delegate_count)",
    r"management\.((cors|csp|hsts|headers|sample_retention_policies)\..+|oauth_.+|rates_mode)",
    r"management\.(db_cache_multiplier|disable_stats|enable_queue_totals)",
    r"management\.restrictions\.quorum_queue_replica_operations\.disabled",
    r"prometheus\.(path|filter_aggregated_queue_metrics_pattern)",
)
"""Patterns for the keys that can be ignored without giving any client more access."""
ACCESS_SECTIONS = (
    "anonymous_login_user", "auth_backends", "auth_mechanisms", "connection_max",
    "credential_validator", "default_pass", "default_permissions", "default_user", "definitions",
    "http_dispatch", "listeners", "load_definitions", "loopback_users", "ssl_cert_login_from",
    "ssl_options", *(it.section[:-1] for it in PROTOCOLS if it.section and not it.is_optional),
)  # fmt: skip
"""An unknown key whose first part resembles one of these is probably a misspelled restriction."""
RESTRICTING_TERMS = re.compile(
    rf"{TLS_PREFIX}\.|ssl\.protocol_version|(http_dispatch\.)?auth_(backends|mechanisms)|anonymous_"
    r"|loopback_users|default_(user|pass|permissions|vhost)|credential_validator"
    rf"|({_MESSAGING_SECTIONS})?listeners|stomp\.(default_|ssl_cert_login)|web_stomp\.tcp\.term"
    r"|(management\.)?(load_)?definitions|mqtt\.(default_|allow_anonymous|vhost|exchange)"
    r"|(management|prometheus)\.(tcp|listener)\.(port|term)|.*max_connections"
)
"""An unknown key from an Erlang term stops the start if it starts with one of these.

Many Erlang settings have no key in `rabbitmq.conf`, and RabbitMQ ignores a misspelled one, so the
other unknown settings restrict nothing.
"""
MAX_UNKNOWN_KEYS = 100
"""Maximum number of unknown keys, each of which costs a search for similar names."""


def classify(config: Configuration) -> None:
    """Reject, or warn about, each key that remains after the translation. Raises `OptionError`."""
    unknown = [
        key for key, value in list(config.remaining.items()) if not _known(config, key, value)
    ]
    for number, key in enumerate(unknown):
        if number == MAX_UNKNOWN_KEYS:
            raise config.error(key, f"more than {MAX_UNKNOWN_KEYS} keys are unknown")
        if key.replace("_", "-") in {"users", *(option.name for option in OPTIONS)}:
            raise config.error(key, "unknown key; MiniBroker's own options require a TOML file")
        section = key.partition(".")[0]
        if key.startswith(OPTIONAL_SECTIONS) or closest_match(section, ACCESS_SECTIONS):
            raise config.error(key, "unknown key that may restrict access; correct or remove it")
        config.notes.append(f"{config.entries[key].location} is unknown and has no effect")


def _known(config: Configuration, key: str, value: str) -> bool:
    """Classify a key and return true, or return false if no table has it."""
    for pattern, unrestricted, remedy in RESTRICTIONS:
        if re.fullmatch(pattern, key):
            if not re.fullmatch(unrestricted, value):
                config.reject(key, remedy)
            return True
    if key in FIXED_LIMITS:
        if not value.isdecimal() or float(value) < FIXED_LIMITS[key]:
            config.reject(key, REMOVE)
        elif float(value) > FIXED_LIMITS[key]:
            config.ignore(key)
    elif key not in ALWAYS_IN_EFFECT:
        is_harmless = re.fullmatch("|".join(HARMLESS), key)
        if not is_harmless and not config.entries[key].is_term:
            return False
        if not is_harmless and RESTRICTING_TERMS.match(key):
            config.reject(key, REMOVE)
        else:
            config.ignore(key)
    return True
