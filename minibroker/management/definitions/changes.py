"""Computes the changes that an import makes, by comparing the exports before and after it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ...common.safe_text import printable

SECTIONS = {
    "vhosts": "vhost {name!r}",
    "users": "user {name!r}",
    "permissions": "permissions of {user!r} in vhost {vhost!r}",
    "topic_permissions": "topic permissions of {user!r} for {exchange!r} in vhost {vhost!r}",
    "global_parameters": "global parameter {name!r}",
    "parameters": "{component} {name!r} in vhost {vhost!r}",
    "policies": "policy {name!r} in vhost {vhost!r}",
    "exchanges": "exchange {name!r} in vhost {vhost!r}",
    "queues": "queue {name!r} in vhost {vhost!r}",
    "bindings": "binding of {destination_type} {destination!r} to {source!r} by {routing_key!r}"
    "{with_arguments} in vhost {vhost!r}",
}
"""The sections of a definitions file, each with a template that uniquely describes an item."""


@dataclass
class Changes:
    """The objects that an import changes, each as a short description. False if there are none."""

    created: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    """Can contain only the implicit `guest` user, which exists while a broker has no other user."""
    left_out: list[str] = field(default_factory=list)
    """Items of the file that were skipped, each with the reason."""
    inactive: list[str] = field(default_factory=list)
    """A warning for each item of the file that is stored but has no effect, such as a shovel."""

    def __bool__(self) -> bool:
        return bool(self.created or self.changed or self.removed)

    def __str__(self) -> str:
        parts = {"created": self.created, "changed": self.changed, "removed": self.removed}
        counts = [f"{len(things)} {what}" for what, things in parts.items() if things]
        note = f"; {len(self.inactive)} with no effect" if self.inactive else ""
        return (", ".join(counts) or "nothing changed") + note

    def lines(self) -> Iterator[str]:
        """Yield one human-readable line for each change and each skipped or inactive item."""
        for what in ("created", "changed", "removed", "left_out", "inactive"):
            for thing in getattr(self, what):
                yield printable(f"{what.replace('_', ' ')}: {thing}")


def difference(before: Mapping[str, Any], after: Mapping[str, Any]) -> Changes:
    """Return the changes that turn one export into another."""
    changes = Changes()
    for section, template in SECTIONS.items():
        old = {_describe(template, item): item for item in before[section]}
        new = {_describe(template, item): item for item in after[section]}
        changes.created += [name for name in new if name not in old]
        if section != "queues":  # Queues never change, although a later export may add their type.
            changes.changed += [name for name in new if name in old and new[name] != old[name]]
        changes.removed += [name for name in old if name not in new]
    return changes


def _describe(template: str, item: Mapping[str, Any]) -> str:
    arguments = item.get("arguments")
    return template.format(**item, with_arguments=f" and {arguments}" if arguments else "")
