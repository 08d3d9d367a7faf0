"""The options of a data directory's URL, as one record that travels from the client to the broker.

The URL parsers, the handshake, Kombu's transport, the commands that take a URL, and the reference
all read the fields. docs/design/architecture.md has the steps for adding an option.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Self

from .text_values import parse_names

START_TIMEOUT = 60.0
"""Seconds that a shared directory's broker process has to start. A connect timeout is meant for a
running server, and is too short for a busy machine or a large directory.
"""


def _option(description: str) -> Any:
    return field(default=None, metadata={"description": description})


@dataclass(slots=True, kw_only=True)
class DirectoryOptions:
    """One client's requirements for a directory's broker. `None` accepts the broker's setting."""

    fsync: str | None = _option(
        "`always` (default), `interval:100ms` or `never`; the strongest setting of a directory's "
        "connections applies"
    )
    compress: str | None = _option("`lz4`, or None")
    disk_limit: int | str | None = _option(
        "the maximum size of the data directory, such as `500MB`"
    )
    disk_free_limit: int | str | None = _option(
        "the free disk space below which publishers are blocked"
    )
    drop_oldest: str | Collection[str] | None = _option(
        "the queues that drop their oldest messages at `disk_limit`, as a list or separated by "
        "commas"
    )
    max_message_size: int | str | None = _option(
        "a higher [message size limit](limits.md#maximum-message-size-and-queue-limits), such as "
        "`64MB`"
    )

    def __post_init__(self) -> None:
        self.drop_oldest = parse_names("drop_oldest", self.drop_oldest) or None  # JSON has no sets

    @classmethod
    def from_mapping(cls, values: Mapping[str, Any]) -> Self:
        """Select the directory options from URL parameters, transport options or a handshake."""
        return cls(**{name: values.get(name) for name in DIRECTORY_OPTIONS})

    @classmethod
    def for_application(cls, values: Mapping[str, Any]) -> Self:
        """Select an application's options. Unlike a command's, they require `fsync` by default."""
        return cls.from_mapping({"fsync": "always", **values})

    def to_dict(self) -> dict[str, Any]:
        """Return the options that are set, as values for JSON and for `from_mapping`."""
        values = {name: getattr(self, name) for name in DIRECTORY_OPTIONS}
        return {name: value for name, value in values.items() if value is not None}


DIRECTORY_OPTIONS = {each.name: each.metadata["description"] for each in fields(DirectoryOptions)}
"""The description of each option, by name."""
