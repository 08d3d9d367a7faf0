"""The REST API of the Azure Service Bus stand-in, which creates, reads, lists and deletes queues.

It uses plain HTTP on the AMQP port. Source: learn.microsoft.com, "Service Bus REST API". Tests
control the stand-in with POST requests, which are not part of that API.
"""

from __future__ import annotations

import json
import re
import socket
import xml.etree.ElementTree as ET
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, unquote, urlsplit

from .azure_access import MANAGEMENT_COST, Rejected, key_name
from .azure_queues import Namespace, Queue, Settings

__all__ = ["RestRequest"]

ATOM = "http://www.w3.org/2005/Atom"
SERVICE_BUS = "http://schemas.microsoft.com/netservices/2010/10/servicebus/connect"
COUNTS = "http://schemas.microsoft.com/netservices/2011/06/servicebus"
STANDARD_PARTITIONS = 16
"""The partitions of a queue in the Basic and Standard tiers ("Partitioned queues and topics")."""
DURATION = re.compile(r"P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")


class RestRequest(BaseHTTPRequestHandler):
    """Answers one request on a socket. The constructor blocks until the response is sent."""

    timeout = 5

    def __init__(
        self, sock: socket.socket, namespace: Namespace, delete: Callable[[Queue], None]
    ) -> None:
        self.namespace = namespace
        self.delete = delete
        super().__init__(sock, ("", 0), None)  # type: ignore[arg-type]  # no server is needed

    @property
    def name(self) -> str:
        return unquote(urlsplit(self.path).path).strip("/")

    @property
    def queue(self) -> Queue | None:
        return self.namespace.queues.get(self.name.lower())

    def parse_request(self) -> bool:
        """Read a request, and return whether it is admitted. Every operation requires Manage."""
        if not super().parse_request():
            return False
        self.body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.command == "POST":
            return True
        access, key = self.namespace.access, key_name(self.headers["Authorization"])
        try:
            access.authenticate(key)
            access.authorize(key, self.name, "Manage")
            access.admit("manage", self.name, MANAGEMENT_COST)
        except Rejected as error:
            self._fail(error.status, str(error))
            return False
        return True

    def do_POST(self) -> None:
        """Change the given attributes of `Access`, and send its `requests`."""
        access, given = self.namespace.access, json.loads(self.body)
        access.keys |= given.get("keys", {})
        access.credentials |= given.get("credentials", {})
        access.full = given.get("full", access.full)
        access.latencies |= given.get("latencies", {})
        access.throttled = +access.throttled + Counter(given.get("throttled", {}))
        self._respond(200, json.dumps(access.requests))

    def do_GET(self) -> None:
        if self.name == "$Resources/queues":
            query = dict(parse_qsl(urlsplit(self.path).query))
            page = self.namespace.listed()[int(query["$skip"]) :][: int(query["$top"])]
            self._respond(200, self._feed(page, has_more=bool(page)))
        elif self.queue is None:  # the service answers with an empty feed, not with 404
            self._respond(200, self._feed([], has_more=False))
        else:
            self._respond(200, _entry(self.queue))

    def do_PUT(self) -> None:
        if self.queue is None:
            settings = _parse_settings(self.body, self.namespace.defaults)
            self._respond(201, _entry(self.namespace.add(self.name, settings)))
        else:
            self._fail(409, f"The messaging entity {self.name!r} already exists.")

    def do_DELETE(self) -> None:
        if self.queue is None:
            self._fail(404, f"The messaging entity {self.name!r} could not be found.")
        else:
            self.delete(self.queue)
            self._respond(200, "")

    def _feed(self, queues: list[Queue], has_more: bool) -> str:
        links = ""
        if has_more:
            query = dict(parse_qsl(urlsplit(self.path).query))
            skip = int(query["$skip"]) + len(queues)
            links = (
                '<link rel="self" href="/"/>'
                f'<link rel="next" href="/?%24skip={skip}&amp;%24top={query["$top"]}"/>'
            )
        return f'<feed xmlns="{ATOM}">{links}{"".join(map(_entry, queues))}</feed>'

    def _fail(self, status: int, detail: str) -> None:
        self._respond(status, f"<Error><Code>{status}</Code><Detail>{detail}</Detail></Error>")

    def _respond(self, status: int, text: str) -> None:
        body = text.encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/atom+xml;charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def _entry(queue: Queue) -> str:
    settings = queue.settings
    fields = {
        "LockDuration": f"PT{settings.lock / 1000:g}S",
        "RequiresDuplicateDetection": str(settings.detects_duplicates).lower(),
        "DeadLetteringOnMessageExpiration": str(settings.dead_letters_expired).lower(),
        "EnablePartitioning": str(settings.partitions > 1).lower(),
        "MaxDeliveryCount": settings.max_deliveries,
        "CountDetails": (
            f'<ActiveMessageCount xmlns="{COUNTS}">'
            f"{len(queue.ready) + len(queue.locked)}</ActiveMessageCount>"
        ),
    }
    description = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
    return (
        f'<entry xmlns="{ATOM}"><title type="text">{queue.name}</title>'
        f'<content type="application/xml"><QueueDescription xmlns="{SERVICE_BUS}">{description}'
        "</QueueDescription></content></entry>"
    )


def _parse_settings(body: bytes, defaults: Settings) -> Settings:
    root = ET.fromstring(body)
    given = {each.tag.rpartition("}")[2]: each.text or "" for each in root.iter()}
    is_standard = defaults.partitions == 1 and given.get("EnablePartitioning") == "true"
    return replace(
        defaults,
        lock=_milliseconds(given["LockDuration"]) if "LockDuration" in given else defaults.lock,
        max_deliveries=int(given.get("MaxDeliveryCount", defaults.max_deliveries)),
        dead_letters_expired=given.get("DeadLetteringOnMessageExpiration") == "true",
        detects_duplicates=given.get("RequiresDuplicateDetection") == "true",
        partitions=STANDARD_PARTITIONS if is_standard else defaults.partitions,
    )


def _milliseconds(duration: str) -> int:
    found = DURATION.fullmatch(duration)
    assert found is not None
    days, hours, minutes, seconds = (float(each or 0) for each in found.groups())
    return int((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000)
