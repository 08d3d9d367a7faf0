"""Computes the changes that an import makes, by comparing the exports before and after it."""

from __future__ import annotations

import json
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
SECRET_FIELDS = frozenset({"password_hash", "value"})
"""The fields whose values are never reported. A parameter's value may contain a password."""


@dataclass
class Changes:
    """The objects that an import changes, each as a short description. False if there are none."""

    created: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    """The objects that are overwritten, each with its old and new values."""
    removed: list[str] = field(default_factory=list)
    """Can contain only the implicit `guest` user, which exists while a broker has no other user."""
    left_out: list[str] = field(default_factory=list)
    """Items of the file that were skipped, each with the reason."""
    inactive: list[str] = field(default_factory=list)
    """A warning for each item of the file that is stored but has no effect, such as a shovel."""
    losses: list[str] = field(default_factory=list)
    """A warning for each queue that loses messages because of the imported policies."""
    removes_last_administrator: bool = False
    """Whether the import leaves no administrator with a password, although there was one."""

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
        for loss in self.losses:
            yield printable(f"warning: {loss}")
        if self.removes_last_administrator:
            yield "warning: no administrator with a password remains"


def difference(before: Mapping[str, Any], after: Mapping[str, Any]) -> Changes:
    """Return the changes that turn one export into another."""
    changes = Changes()
    for section, template in SECTIONS.items():
        old = {_describe(template, item): item for item in before[section]}
        new = {_describe(template, item): item for item in after[section]}
        changes.created += [name for name in new if name not in old]
        if section != "queues":  # Queues never change, although a later export may add their type.
            changes.changed += [
                f"{name}: {'; '.join(_overwritten(old[name], item))}"
                for name, item in new.items()
                if old.get(name, item) != item
            ]
        changes.removed += [name for name in old if name not in new]
    changes.removes_last_administrator = _has_administrator(before) > _has_administrator(after)
    return changes


def _has_administrator(export: Mapping[str, Any]) -> bool:
    return any("administrator" in it["tags"] and it["password_hash"] for it in export["users"])


def _overwritten(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    """Describe each field that differs between two versions of an item."""
    found = []
    for key in {**old, **new}:
        before, after = old.get(key), new.get(key)
        if before == after:
            continue
        if key in SECRET_FIELDS:
            found.append(f"{key} is {'replaced' if after else 'removed'}")
        elif isinstance(before, dict) and isinstance(after, dict):
            found += _overwritten(before, after)
        else:
            found.append(f"{key} from {_as_text(before)} to {_as_text(after)}")
    return list(dict.fromkeys(found))  # a virtual host repeats its fields in `metadata`


def _as_text(value: object) -> str:
    return "unset" if value is None else json.dumps(value, ensure_ascii=False)


def _describe(template: str, item: Mapping[str, Any]) -> str:
    arguments = item.get("arguments")
    return template.format(**item, with_arguments=f" and {arguments}" if arguments else "")
