"""What every route works with: its path, the request that it gets, and its answers."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, TypeAlias

from starlette.datastructures import Headers, QueryParams
from starlette.responses import Response

from ..errors import NotAllowed
from ..model.channel import Channel
from ..model.exchanges import Exchange
from ..model.queues import BaseQueue
from ..model.vhost import VHost
from .from_json import JsonObject
from .login import Login, Tag
from .node import Node
from .refusals import Refused, bad_request, not_authorised, or_not_found

if TYPE_CHECKING:
    from ..broker.broker import Broker

DEFAULT_EXCHANGE = "amq.default"
"""What the exchange without a name is called in a path."""
NO_ACCESS = "User not authorised to access virtual host"


@dataclass
class ApiRequest:
    """A request of a user who may use its path. What it does not find raises Refused."""

    node: Node
    login: Login
    names: Mapping[str, str]
    """What stands in the path where it has braces, decoded."""
    query: QueryParams
    headers: Headers
    content: bytes
    from_here: bool
    """Whether it comes from this machine, by a name of its own."""

    @property
    def broker(self) -> Broker:
        """The broker that is asked."""
        return self.node.broker

    @cached_property
    def body(self) -> JsonObject:
        """The object in the body; an empty one where there is no body."""
        try:
            found = json.loads(self.content) if self.content.strip() else None
        except (ValueError, RecursionError):
            raise bad_request("not_json") from None
        if found is not None and not isinstance(found, dict):
            raise bad_request("not_json")
        return JsonObject(found or {})

    def asks_for(self, name: str) -> bool:
        """Whether the query says `name=true`."""
        return self.query.get(name, "").lower() == "true"

    def vhost(self, sees_all: Tag = "administrator") -> VHost:
        """The virtual host of the path, if the user has permissions there, or that tag."""
        found = or_not_found(self.broker.vhosts.get(self.names["vhost"]))
        if not (self.login.has(sees_all) or self._may_enter(found)):
            raise not_authorised(NO_ACCESS)
        return found

    def vhosts(self, sees_all: Tag = "administrator") -> list[VHost]:
        """The virtual host of the path or of `X-Vhost`, or all that the user may see, by name."""
        if "vhost" in self.names:
            return [self.vhost(sees_all)]
        only = self.headers.get("x-vhost")
        return [
            each
            for _, each in sorted(self.broker.vhosts.items())
            if only in {None, each.name} and (self.login.has(sees_all) or self._may_enter(each))
        ]

    def queue(self) -> BaseQueue:
        """The queue of the path."""
        return or_not_found(self.vhost().queues.get(self.names["queue"]))

    def exchange(self) -> Exchange:
        """The exchange of the path."""
        return or_not_found(self.vhost().exchanges.get(self.exchange_name()))

    def exchange_name(self, part: str = "exchange") -> str:
        """The name of the exchange in a part of the path, whether there is one or not."""
        return "" if self.names[part] == DEFAULT_EXCHANGE else self.names[part]

    @contextmanager
    def channel(self) -> Iterator[Channel]:
        """A channel of the user in the virtual host of the path, with the rules for any client."""
        vhost = self.broker.vhosts.get(self.names["vhost"])
        if vhost is None:
            raise Refused(404, "not_found", "vhost_not_found")
        if not self._may_enter(vhost):
            raise not_authorised(NO_ACCESS)
        with self.broker.connect(vhost.name, self.login.name) as connection:
            connection.listed = False
            yield connection.channel()

    def _may_enter(self, vhost: VHost) -> bool:
        try:
            self.broker.users.access(self.login.name, vhost.name, self.broker.profile)
        except NotAllowed:
            return False
        return True


Handler: TypeAlias = Callable[[ApiRequest], object]
"""Answers a request: with a value that JSON has, None for "done" (204), or a `Response`.

Raises Refused, ValueError for a body that is wrong, or any error of the broker.
"""


@dataclass(slots=True)
class Resource:
    """A path below `/api`, with names in braces that match one segment each.

    `{node}` matches only the name of this node.
    """

    path: str
    methods: Mapping[str, Handler]
    """GET answers HEAD, too."""
    needs: Tag | None = "management"
    """The tag that a user has to have; None: no login is needed."""


def json_response(status: int, found: object) -> Response:
    """A value of JSON with a status."""
    # Without spaces: some clients compare the text.
    text = json.dumps(found, ensure_ascii=False, separators=(",", ":"))
    headers = {"cache-control": "no-cache", "vary": "accept, accept-encoding, origin"}
    return Response(text.encode(errors="replace"), status, headers, "application/json")


def put_response(was_there: bool) -> Response:
    """The answer to PUT, which says whether the thing is new."""
    return Response(status_code=204 if was_there else 201)
