"""The properties, payload and decoded content in the rows that `get` and `peek` return."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from ..model.message import Message
from ..model.vhost import VHost
from ..wire.as_json import bytes_from_json, bytes_to_json
from ..wire.properties import FIELDS, Properties
from .body_codec import MAX_DECODED
from .from_json import JsonObject
from .message_content import content_of, preview, typed_headers
from .resending import resend_target
from .task_reports import carried_failure, failure_row
from .tasks import task_of
from .to_json import Row, as_json

MAX_ROWS = {"summary": 1000, "full": 100}
"""The maximum number of messages in a response, for each value of `decode`."""


@dataclass(slots=True)
class RowFormat:
    """A request's choice of how messages are represented."""

    encoding: str = "auto"
    """With "auto", a UTF-8 payload is sent as a string instead of base64."""
    truncate: int | None = None
    """The maximum size of the payload in bytes. It does not affect the decoded content."""
    decode: str | None = None

    @classmethod
    def from_fields(cls, body: JsonObject) -> RowFormat:
        """Read the format from a request body. Raises `ValueError` if it is invalid."""
        encoding, size = body.text("encoding", "auto"), body.number("truncate", -1)
        decode = body.text("decode", None)
        if encoding not in {"auto", "base64"}:
            raise ValueError(f"encoding must be auto or base64, not {encoding!r:.100}")
        if decode is not None and decode not in MAX_ROWS:
            raise ValueError(f"decode must be summary or full, not {decode!r:.100}")
        return cls(encoding, None if size < 0 else size, decode)

    def limit(self, count: int) -> int:
        """Reduce a requested number of messages to as many as one response may decode."""
        return count if self.decode is None else min(count, MAX_ROWS[self.decode])

    def fields(self, message: Message, vhost: VHost) -> Row:
        """Return a message's properties, payload and any decoded content."""
        return {
            # RabbitMQ sends an empty list if there are no properties.
            "properties": as_json(message.properties.as_dict()) or [],
            **self._payload(message.body),
            **self._decoded(message, len(message.body), vhost),
        }

    def request_without_decoding(self, fields: Row) -> Row:
        """Adapt a `get` request for RabbitMQ, so that `completed` has enough of each body."""
        size = None if self.truncate is None else max(self.truncate, MAX_DECODED)
        count = self.limit(JsonObject(fields).number("count"))
        return fields | {"count": count} | ({} if size is None else {"truncate": size})

    def completed(self, row: Row) -> Row:
        """Add the decoded content to a row from a broker that may not support `decode`."""
        payload = row["payload"]
        if row["payload_encoding"] == "base64":
            body = bytes_from_json("".join(payload.split()))  # RabbitMQ 3 wraps the lines
        else:
            body = payload.encode(errors="surrogatepass")
        given = row["properties"] or {}
        properties = Properties(**{name: given[name] for name in FIELDS if name in given})
        message = Message(row["exchange"], row["routing_key"], properties, body)
        decoded = {} if "preview" in row else self._decoded(message, row["payload_bytes"], None)
        return row | self._payload(body) | decoded

    def _payload(self, body: bytes) -> Row:
        body = body[: self.truncate]
        if self.encoding == "auto":
            with suppress(UnicodeDecodeError):
                return {"payload": bytes(body).decode(), "payload_encoding": "string"}
        return {"payload": bytes_to_json(body), "payload_encoding": "base64"}

    def _decoded(self, message: Message, size: int, vhost: VHost | None) -> Row:
        if self.decode is None:
            return {}
        properties, body = message.properties, message.body
        row: Row = {"preview": preview(properties, body), "task": task_of(properties, body)}
        row |= failure_row(carried_failure(message), with_traceback=self.decode == "full")
        if self.decode == "summary":
            return row
        return row | {
            "content": content_of(properties, body, size=size),
            "typed_headers": typed_headers(properties),
            "resend_target": resend_target(message, vhost),
        }
