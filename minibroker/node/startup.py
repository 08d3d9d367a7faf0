"""Applies the configured virtual hosts, definitions, limits and users when `serve` starts."""

from __future__ import annotations

import hashlib
import logging
from pathlib import Path

from ..broker.broker import Broker
from ..management.inactive import log_warnings, stored_warnings
from ..management.to_json import VERBS
from ..model.inactive import plugin_warnings
from ..model.users import GUEST
from ..server.settings import INTERNAL_ONLY
from .accounts import (
    Account,
    add_other_vhosts,
    apply_accounts,
    delete_removed_users,
    log_stored_users,
)
from .config import ServeConfig
from .container_view import ContainerView

DEFINITIONS_HASH = "minibroker_definitions_hash"
"""The global parameter that identifies the last import, for `--skip-unchanged-definitions`."""
logger = logging.getLogger("minibroker.serve")


def prepare(broker: Broker, config: ServeConfig) -> None:
    """Apply the configuration to a broker that has just been opened. Raises `OptionError`."""
    users, default_user = broker.users, config.default_user
    is_new = not users.by_name and set(broker.vhosts) == {"/"}
    # This comes before the definitions, which may have a user of the same name.
    removed = delete_removed_users(broker, config.accounts) if config.has_toml_file else []
    earlier_users = set(users.by_name)
    logged_on_opening = set(plugin_warnings(broker._model))
    users.loopback = config.loopback_users
    users.own_hosts = frozenset(ContainerView.current().host_names)
    if default_user is not None:
        users.implicit_guest, users.guest_returns = default_user.is_implicit, False
        earlier_users.discard(default_user.name)
    users.hashing = config.password_hashing
    broker._model.default_queue_type = config.default_queue_type
    accounts = config.accounts
    # As on RabbitMQ, configured definitions replace the default virtual host.
    if is_new or {config.vhost_origin, config.definitions_origin} != {"rabbitmq"}:
        for name in config.vhost:
            broker.add_vhost(name)
    if config.cluster_name is not None:
        broker.set_parameter("", "cluster_name", config.cluster_name, vhost=None)
    defined_vhosts: set[str] = set()
    if config.definitions is not None:
        defined_users, defined_vhosts = _import(broker, config.definitions, config, bool(removed))
        earlier_users -= defined_users
    if is_new and not config.test:
        _delete_default_vhosts(broker, config, defined_vhosts)
    # Apply the limits even if none are set: the data directory holds those of the previous run.
    limits = broker._model.limits
    queues, connections = config.max_queues, config.max_connections
    if (queues, connections) != (limits.queues, limits.connections):
        broker.set_limits(None, queues=queues, exchanges=limits.exchanges, connections=connections)
    _add_default_user(broker, config)
    if is_new and default_user is not None:
        add_other_vhosts(broker, default_user)
    apply_accounts(broker, accounts)
    log_stored_users(broker, accounts, earlier_users, config.data)
    log_warnings(each for each in stored_warnings(broker) if each not in logged_on_opening)
    has_others = config.settings.auth_backends != INTERNAL_ONLY
    if not users.by_name and not users.implicit_guest and not has_others:
        logger.warning(
            "no client can log in: as on RabbitMQ, no default user is created if definitions are "
            "loaded; add a user to the definitions, or pass --user"
        )


def _add_default_user(broker: Broker, config: ServeConfig) -> None:
    """Create the default user, unless the broker has users or definitions are configured."""
    user = config.default_user
    if user is None or user.is_implicit:
        return
    if broker.users.by_name or (config.definitions is not None and not user.despite_definitions):
        reason = "the broker has users" if config.definitions is None else "of the definitions"
        if not broker.users.has_password(user.name, user.password.encode()):
            text = "the default user %r is not created or changed, because %s"
            logger.info(text, user.name, reason)
        return
    vhosts = {user.vhost}
    if user.permissions is None:
        # A test broker derives the permissions in new virtual hosts from those in `/`.
        vhosts |= {*config.vhost, *(["/"] if config.test else [])}
    patterns = user.permissions or dict.fromkeys(VERBS, ".*")
    permissions = dict.fromkeys(sorted(vhosts & broker.vhosts.keys()), patterns)
    apply_accounts(broker, [Account(user.name, user.password, user.tags, permissions)])
    if user.password == GUEST and user.name != GUEST:
        logger.warning("the default user %r has the default password; set default_pass", user.name)


def _delete_default_vhosts(broker: Broker, config: ServeConfig, defined: set[str]) -> None:
    """Delete the default virtual hosts that RabbitMQ would not create, unless they are in use."""
    has_default = config.vhost_origin == "rabbitmq"
    if config.definitions_origin == "rabbitmq" and defined:
        unwanted = {"/", *config.vhost} if has_default else {"/"} - set(config.vhost)
    else:
        unwanted = {"/"} - set(config.vhost) if has_default else set()
    permitted = {vhost for account in config.accounts for vhost in account.permissions or ()}
    permitted.update(*(user.permissions for user in broker.users.by_name.values()))
    for name in sorted(unwanted - defined - permitted):
        vhost = broker.vhosts[name]
        has_exchanges = any(each and not each.startswith("amq.") for each in vhost.exchanges)
        if not (vhost.queues or has_exchanges or vhost.policies):
            broker.delete_vhost(name)


def _import(
    broker: Broker, path: str, config: ServeConfig, is_forced: bool
) -> tuple[set[str], set[str]]:
    """Import the definitions, and return the users and virtual hosts that they account for."""
    digest = _hash_of(Path(path)) if config.skip_unchanged_definitions else None
    previous = broker.parameters("", vhost=None).get(("", DEFINITIONS_HASH))
    if digest is not None and digest == previous and not is_forced:
        logger.info("the definitions in %s have not changed, so they are not imported", path)
        return set(broker.users.by_name), set(broker.vhosts)
    # This import adds a few milliseconds to startup, so it is done only when needed.
    from .definitions import import_files  # noqa: PLC0415 -- see above

    names = import_files(broker, path, check_hashes=config.definitions_origin != "rabbitmq")
    if digest is not None or previous is not None:
        broker.set_parameter("", DEFINITIONS_HASH, digest, vhost=None)
    return names


def _hash_of(path: Path) -> str | None:
    """Return a hash of the definitions files, or `None` if one is not a readable regular file."""
    digest = hashlib.sha256()
    try:
        for file in sorted(path.glob("*.json")) if path.is_dir() else [path]:
            if not file.is_file():
                return None
            with file.open("rb") as content:
                digest.update(hashlib.file_digest(content, "sha256").digest())
    except OSError:
        return None  # the import reports the error
    return digest.hexdigest()
