"""One path of the API, and what answers there."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

from starlette.responses import Response

if TYPE_CHECKING:
    from .access import Tag
    from .asked import Asked

Answer: TypeAlias = Callable[["Asked"], object]
"""Answers a request: with a value that JSON has, None for "done" (204), or a `Response`.

Raises Refused, or any error of the broker.
"""


@dataclass(slots=True)
class Resource:
    """A path below `/api`, with names in braces that match one segment each."""

    path: str
    methods: Mapping[str, Answer]
    """GET answers HEAD, too."""
    needs: Tag | None = "management"
    """The tag of a user that may ask at all; None: whoever does not even log in."""


def with_status(status: int, found: object) -> Response:
    """A value of JSON with another status than 200."""
    # Without spaces: some clients compare the text.
    text = json.dumps(found, ensure_ascii=False, separators=(",", ":"))
    headers = {"cache-control": "no-cache", "vary": "accept, accept-encoding, origin"}
    return Response(text.encode(errors="replace"), status, headers, "application/json")


def created(location: str | None = None) -> Response:
    """The answer where something is new."""
    return Response(status_code=201, headers=None if location is None else {"location": location})


def put(was_there: bool) -> Response | None:
    """The answer to PUT."""
    return None if was_there else created()
