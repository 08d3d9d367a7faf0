"""The fields with which a request selects messages: by number or ref, or all up to a bound."""

from __future__ import annotations

from dataclasses import dataclass

from ..core.refs import Gone, Ref
from .errors import bad_request
from .from_json import JsonObject

SELECTION_FIELDS = ("numbers", "limit", "up_to")


@dataclass(slots=True)
class Selection:
    """The messages of one queue that a request selects."""

    numbers: list[int] | None
    """`None` selects all messages."""
    limit: int | None
    bound: Ref | None
    """The incarnation of the queue, and the newest message that `None` selects."""

    @classmethod
    def from_fields(cls, body: JsonObject) -> Selection:
        """Read `SELECTION_FIELDS`. Raises `Gone` if the refs are from several incarnations."""
        given, up_to = body.fields.get("numbers"), body.fields.get("up_to")
        if given is not None and not (
            isinstance(given, list) and all(type(each) in {int, str} for each in given)
        ):
            raise bad_request(
                "numbers: expected a list of message numbers or refs, as returned by peek"
            )
        chosen = [each if isinstance(each, int) else Ref.parse(each) for each in given or ()]
        refs = [each for each in chosen if isinstance(each, Ref)]
        refs += [] if up_to is None else [Ref.parse(up_to)]
        if len({each.incarnation for each in refs}) > 1:
            raise Gone("some of the messages are from an earlier queue, so nothing was changed")
        numbers = [each.number if isinstance(each, Ref) else each for each in chosen]
        limit = body.number("limit", None)
        return cls(None if given is None else numbers, limit, refs[-1] if refs else None)


def number_and_ref(body: JsonObject) -> tuple[int, Ref | None]:
    """Read the field `number`, which is a message's number or its ref."""
    if isinstance(given := body.fields.get("number"), str) and "@" in given:
        ref = Ref.parse(given)
        return ref.number, ref
    return body.number("number"), None
