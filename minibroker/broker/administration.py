"""What an administrator does to a broker: virtual hosts, users, permissions, limits, policies,
parameters, and closing connections. The one way for all who administer: programs, the command line,
the HTTP API, the endpoint of the test kit.

Everything is made a record of the log first, also where there is none: what cannot be kept is
refused before anything changes.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, get_args

from ..common.turns import in_turns
from ..errors import ConnectionForced, PreconditionFailed
from ..model.access import Permissions, TopicPermissions
from ..model.arguments import QueueKind
from ..model.connection import Connection
from ..model.declare import check_name, check_text
from ..model.host import Host
from ..model.limits import check_limit
from ..model.parameters import METADATA, PROTECTED, QUEUE_EXPIRY, USER_LIMITS
from ..model.passwords import SALT_SIZE, hash_password, is_hash
from ..model.policy import ApplyTo, Policy
from ..model.users import GUEST, NOBODY, User, Users
from ..model.vhost import VHost
from ..storage.journal import facts, kinds
from ..storage.journal.facts import Fact
from ..wire.fields import FieldValue, copy_table

if TYPE_CHECKING:
    import threading


HIDDEN = {METADATA[0], QUEUE_EXPIRY, USER_LIMITS}
"""Components of parameters that are shown with what they are about."""


class Administration:
    """The part of a broker that is administered. Thread-safe."""

    users: Users
    vhosts: dict[str, VHost]
    closed: bool
    host: Host
    _lock: threading.RLock

    def _ensure_open(self) -> None:
        with self._lock:
            if self.closed:
                raise ConnectionForced("the broker is closed")

    # -- virtual hosts

    def add_vhost(self, name: str) -> None:
        """Make a virtual host; one that is there stays as it is.

        Raises PreconditionFailed for a name above 255 bytes of UTF-8.
        """
        with self._lock:
            self._ensure_open()
            check_name("virtual host name", name)
            if name not in self.vhosts:
                self.vhosts[name] = VHost(name, self.host)
                self._keep(facts.fact(kinds.VHOST_ADDED, name))

    def describe_vhost(
        self,
        name: str,
        *,
        description: str | None = None,
        tags: Iterable[str] | None = None,
        default_queue_type: QueueKind | None = None,
        protected: bool | None = None,
    ) -> None:
        """Say what a virtual host is for; what is None stays as it was.

        Args:
            name: of one that there is, or KeyError.
            description: for people.
            tags: for people and their tools, as of `add_user`.
            default_queue_type: "classic", "quorum" or "stream", for queues that say none.
            protected: whether it cannot be deleted.

        Raises TypeError or ValueError for what these cannot be.
        """
        said: dict[str, Any] = {}
        if description is not None:
            check_text("the description of a vhost", description)
            said["description"] = description
        if protected is not None:
            said[PROTECTED] = protected
        if tags is not None:
            said["tags"] = list(_tags(tags))
        if default_queue_type is not None:
            if default_queue_type not in get_args(QueueKind):
                raise ValueError(f"there is no queue type {default_queue_type!r}")
            said["default_queue_type"] = default_queue_type
        with self._lock:
            self._ensure_open()
            self._set_parameter(name, *METADATA, {**self._vhost(name).metadata, **said})

    def _unprotected(self, name: str) -> VHost:
        host = self._vhost(name)
        if host.metadata.get(PROTECTED):
            raise PreconditionFailed(f"vhost '{name}' is protected from deletion")
        return host

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host with all that is in it; its connections are closed.

        Raises KeyError that names it if there is none, PreconditionFailed for a protected one.
        """
        with self._lock:
            host = self._unprotected(name)
            connections, queues = list(host.connections), list(host.queues.values())
        gone = ConnectionForced(f"vhost '{name}' is deleted")
        for connection in connections:
            connection.close(gone)

        def remove_next() -> bool:
            queue = queues.pop() if queues else None
            if queue is not None and not queue.deleted:
                host.remove_queue(queue)
            return bool(queues)

        in_turns(self._lock, remove_next)
        with self._lock:
            if self.vhosts.get(name) is not host:
                return  # another thread was as quick
            for connection in list(host.connections):  # which came meanwhile
                connection.close(gone)
            for queue in list(host.queues.values()):
                host.remove_queue(queue)
            for exchange in list(host.exchanges.values()):
                exchange.delete()
            del self.vhosts[name]
            for key in [key for key in self.host.parameters if key[0] == name]:
                del self.host.parameters[key]
            for user in self.users.by_name.values():
                user.permissions.pop(name, None)
                user.topics.pop(name, None)
            self._keep(facts.fact(kinds.VHOST_REMOVED, name))

    def set_limits(
        self,
        vhost: str | None = "/",
        *,
        queues: int | None = None,
        exchanges: int | None = None,
        connections: int | None = None,
    ) -> None:
        """Limit how many there may be in a virtual host, or with None in the whole broker.

        None, or a negative number, for any number; what is there already stays. Raises KeyError
        for an unknown virtual host, TypeError or ValueError for what is no limit.
        """
        check_limit("queues", queues)
        check_limit("exchanges", exchanges)
        check_limit("connections", connections)
        with self._lock:
            limits = self.host.limits if vhost is None else self._vhost(vhost).limits
            limits.queues, limits.exchanges, limits.connections = queues, exchanges, connections
            self._keep(facts.limits_set(vhost, limits))

    def _keep(self, fact: Fact) -> None:
        """Report what has to outlive the process."""
        if self.host.journal is not None:
            self.host.journal.append(fact)

    def _vhost(self, name: str) -> VHost:
        try:
            return self.vhosts[name]
        except KeyError:
            raise KeyError(f"no vhost {name!r}") from None

    # -- users

    def add_user(
        self,
        name: str,
        tags: Iterable[str] = (),
        connections: int | None = None,
        *,
        channels: int | None = None,
        password: str | None = None,
        password_hash: str | None = None,
    ) -> None:
        """Add a user, or change one; from the first one on only users with permissions may connect.

        Args:
            name: at most 255 bytes of UTF-8, not empty.
            tags: "impersonator" lets it publish in other users' names. One text may have several,
                with commas between them, as for RabbitMQ.
            connections: how many it may have at one time, None for any number.
            channels: how many channels these may have together, None for any number.
            password: what it logs in with on a socket; hashed at once. None: the one that it has,
                or none, and then only a certificate lets it in.
            password_hash: the same as RabbitMQ keeps it, instead of a password.

        Raises ValueError for an empty name or password, TypeError or ValueError for tags or a limit
        that are none.
        """
        check_name("user name", name)
        if not name:
            raise ValueError("a user's name must not be empty")
        tags = _tags(tags)
        check_limit("connections", connections)
        check_limit("channels", channels)
        if password_hash is not None and not is_hash(password_hash):
            raise ValueError(f"the password hash of {name!r} is none that RabbitMQ keeps")
        hashed = password_hash
        if password is not None:
            hashed = hash_password(password, secrets.token_bytes(SALT_SIZE))
        with self._lock:
            self._ensure_open()
            self.users.add(name, tags, connections)
            self._keep(facts.user_added(self.users.get(name)))
            limits = None if channels is None else {"max-channels": channels}
            if limits != self.host.parameters.get((None, USER_LIMITS, name)):
                self._set_parameter(None, USER_LIMITS, name, limits)
            if hashed is not None:
                self._set_password(name, hashed)

    def accounts(self) -> list[User]:
        """The users by name; where nobody added one, the `guest` that may do everything."""
        with self._lock:
            if self.users.by_name:
                return [self.users.by_name[name] for name in sorted(self.users.by_name)]
            return [_guest(self.vhosts)]

    def keep_guest(self) -> None:
        """Make `guest` a user like any other, if there is none yet: so it stays when some come."""
        with self._lock:
            if self.users.by_name:
                return
            self.add_user(GUEST, _guest(()).tags, password_hash=NOBODY)
            for vhost in self.vhosts:
                self.set_permissions(GUEST, vhost)

    def user_limits(self, name: str) -> dict[str, int]:
        """What a user may have at one time, by the names that RabbitMQ has for it."""
        with self._lock:
            limits = dict(self.host.parameters.get((None, USER_LIMITS, name), {}))
            connections = self.users.connections(name)
            return limits if connections is None else {"max-connections": connections, **limits}

    def change_password(self, name: str, password: str | None) -> None:
        """Give a user another password, or with None none at all; who is connected stays so.

        Raises KeyError for an unknown user, ValueError for an empty password.
        """
        hashed = (
            None if password is None else hash_password(password, secrets.token_bytes(SALT_SIZE))
        )
        with self._lock:
            self._ensure_open()
            self._set_password(name, hashed)

    def _set_password(self, name: str, hashed: str | None) -> None:
        self.users.get(name).password = hashed
        self._keep(facts.fact(kinds.PASSWORD_SET, name, hashed))

    def delete_user(self, name: str) -> None:
        """Delete a user; its connections are closed. Raises KeyError that names it.

        When the last one is gone the broker is as it was before the first one: everything is
        allowed in process, and for `guest` on a socket.
        """
        with self._lock:
            self._ensure_open()
            self.users.remove(name)
            self._keep(facts.fact(kinds.USER_REMOVED, name))
            if (None, USER_LIMITS, name) in self.host.parameters:
                self._set_parameter(None, USER_LIMITS, name, None)
            gone = ConnectionForced(f"user '{name}' is deleted")
            for host in self.vhosts.values():
                for connection in [each for each in host.connections if each.user == name]:
                    connection.close(gone)

    def set_permissions(
        self,
        user: str,
        vhost: str = "/",
        *,
        configure: str = ".*",
        write: str = ".*",
        read: str = ".*",
        topics: Iterable[TopicPermissions] = (),
    ) -> None:
        """Set what a user may do in a virtual host, for connections from now on.

        The three are regular expressions for names, see `Permissions`. Raises KeyError for an
        unknown user or virtual host, TypeError or ValueError for an invalid expression.
        """
        for verb, pattern in (("configure", configure), ("write", write), ("read", read)):
            check_text(f"the {verb} permission", pattern)
        permissions = Permissions(configure, write, read)
        allowed = [_copied(each) for each in topics]
        fact = facts.permissions_set(user, vhost, permissions, allowed)
        with self._lock:
            self._vhost(vhost)
            account = self.users.get(user)
            account.permissions[vhost] = permissions
            account.topics[vhost] = allowed
            self._keep(fact)

    def set_topic_permissions(
        self, user: str, vhost: str, exchange: str, *, write: str = ".*", read: str = ".*"
    ) -> None:
        """Set which routing keys a user may use with a topic exchange; see `TopicPermissions`.

        Raises as `set_permissions` does.
        """
        check_text("an exchange", exchange)
        topic = TopicPermissions(exchange, write, read)
        with self._lock:
            others = self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, [*others, topic])

    def clear_topic_permissions(
        self, user: str, vhost: str = "/", exchange: str | None = None
    ) -> None:
        """Let a user take any routing key again: with one topic exchange, or with None with all.

        Raises KeyError for an unknown user or virtual host.
        """
        with self._lock:
            others = [] if exchange is None else self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, others)

    def _other_topics(self, user: str, vhost: str, exchange: str) -> list[TopicPermissions]:
        there = self.users.get(user).topics.get(vhost, ())
        return [each for each in there if each.exchange != exchange]

    def _set_topics(self, user: str, vhost: str, topics: list[TopicPermissions]) -> None:
        self._ensure_open()
        self._vhost(vhost)
        account = self.users.get(user)
        fact = facts.permissions_set(user, vhost, account.permissions.get(vhost), topics)
        account.topics[vhost] = topics
        self._keep(fact)

    def clear_permissions(self, user: str, vhost: str = "/") -> None:
        """Take all permissions in a virtual host away from a user, for connections from now on.

        Raises KeyError for an unknown user or virtual host.
        """
        with self._lock:
            self._ensure_open()
            self._vhost(vhost)
            account = self.users.get(user)
            account.permissions.pop(vhost, None)
            account.topics.pop(vhost, None)
            self._keep(facts.fact(kinds.PERMISSIONS_CLEARED, user, vhost))

    # -- policies

    def set_policy(  # noqa: PLR0913 -- the fields of a policy
        self,
        name: str,
        pattern: str,
        definition: Mapping[str, FieldValue],
        *,
        vhost: str = "/",
        priority: int = 0,
        apply_to: ApplyTo = "all",
        operator: bool = False,
    ) -> None:
        """Set a policy, or an operator policy; it applies at once, see `Policy`.

        Raises TypeError or ValueError that names what is invalid, KeyError for an unknown virtual
        host.
        """
        check_text("the name of a policy", name)
        check_text(f"policy {name!r}: the pattern", pattern)
        if not isinstance(priority, int):
            raise TypeError(f"policy {name!r}: the priority is {priority!r}, not an integer")
        if not isinstance(definition, Mapping):
            raise TypeError(f"policy {name!r}: the definition is {definition!r}, not a mapping")
        # A copy, as whoever gave it may go on changing it.
        policy = Policy(name, pattern, copy_table(definition), priority, apply_to)
        fact = facts.policy_set(vhost, policy, operator)
        with self._lock:
            host = self._vhost(vhost)
            policy.check(host.profile, operator)
            host.policies.set(policy, operator)
            self._keep(fact)  # first: what follows from it may fail, and the policy is there
        self._apply_policies(host)

    def _apply_policies(self, host: VHost) -> None:
        """Tell the queues what applies now, in turns with others."""
        in_turns(self._lock, partial(next, host.apply_policies(), False))

    def delete_policy(self, name: str, *, vhost: str = "/", operator: bool = False) -> bool:
        """Remove a policy; False if there is none of that name."""
        with self._lock:
            host = self._vhost(vhost)
            found = host.policies.delete(name, operator)
            if found:
                self._keep(facts.fact(kinds.POLICY_REMOVED, vhost, name, operator))
        if found:
            self._apply_policies(host)
        return found

    # -- parameters

    def set_parameter(
        self, component: str, name: str, value: object, *, vhost: str | None = "/"
    ) -> None:
        """Set a parameter of a virtual host, or with None of the broker; the broker only keeps it.

        Args:
            component: what it is for, such as "shovel"; empty for the broker's own.
            name: by which it is found.
            value: anything that JSON has; None takes the parameter away.
            vhost: of one that there is, or KeyError.

        Raises TypeError or ValueError for a value that cannot be kept.
        """
        check_text("the component of a parameter", component)
        check_text("the name of a parameter", name)
        with self._lock:
            self._ensure_open()
            if vhost is not None:
                self._vhost(vhost)
            self._set_parameter(vhost, component, name, value)

    def parameters(
        self, component: str | None = None, *, vhost: str | None = "/"
    ) -> dict[tuple[str, str], Any]:
        """The parameters of a virtual host, or with None of the broker, by component and name."""
        with self._lock:
            return {
                (kind, name): value
                for (where, kind, name), value in self.host.parameters.items()
                if where == vhost and component in {None, kind} and kind not in HIDDEN
            }

    def _set_parameter(self, vhost: str | None, component: str, name: str, value: object) -> None:
        fact = facts.fact(kinds.PARAMETER_SET, vhost, component, name, value)
        if value is None:
            self.host.parameters.pop((vhost, component, name), None)
        else:
            self.host.parameters[vhost, component, name] = value
        self._keep(fact)

    # -- connections

    def connections(self, vhost: str | None = None) -> list[Connection]:
        """The connections to a virtual host, or to all, in the order in which they came.

        Without those by which administrators do their work. Raises KeyError for an unknown virtual
        host.
        """
        with self._lock:
            hosts = self.vhosts.values() if vhost is None else (self._vhost(vhost),)
            found = [each for host in hosts for each in host.connections if each.listed]
        return sorted(found, key=lambda each: each.number)

    def close_connection(self, name: str, reason: str = "closed by an administrator") -> None:
        """Close a connection: its client is told the reason, with code 320.

        Args:
            name: its `address`, or the `name` by which errors and the test kit call it.
            reason: for people.

        Raises KeyError that names it if there is none.
        """
        found = [each for each in self.connections() if name in {each.address, each.name}]
        if not found:
            raise KeyError(f"no connection {name!r}")
        for each in found:
            each.close(ConnectionForced(reason))


def _tags(tags: Iterable[str]) -> tuple[str, ...]:
    """The tags of a user, each a text. Raises TypeError or ValueError that names another."""
    if isinstance(tags, str):
        tags = filter(None, map(str.strip, tags.split(",")))
    found = tuple(tags)
    for tag in found:
        check_text("a tag", tag)
    return found


def _guest(vhosts: Iterable[str]) -> User:
    """Who may do everything where there is no user."""
    everything = Permissions(".*", ".*", ".*")
    tags = frozenset({"administrator"})
    return User(GUEST, tags, dict.fromkeys(vhosts, everything), password=NOBODY)


def _copied(topic: TopicPermissions) -> TopicPermissions:
    """A copy, as whoever gave it may go on changing it. Raises TypeError for something else."""
    if not isinstance(topic, TopicPermissions):
        raise TypeError(f"{topic!r} is no TopicPermissions")
    return TopicPermissions(topic.exchange, topic.write, topic.read)
