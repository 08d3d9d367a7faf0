"""Warnings for a broker that replaces an image such as `rabbitmq:latest`.

Such an image may be newer than the default profile. Each difference between the two profiles is
tried on its own, so that one rejection does not hide another.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace

from ..errors import AMQPError
from .profile import Profile

type Rule = Callable[[Profile], object]
"""A validation without side effects, which raises `AMQPError` if a profile rejects an operation."""


class FloatingTag:
    """Warns once about each kind of operation that the newest profile would reject."""

    def __init__(
        self, image: str, current: Profile, newest: Profile, warn: Callable[[str], None]
    ) -> None:
        self._image, self._newest, self._warn = image, newest, warn
        values = {each.name: getattr(newest, each.name) for each in fields(Profile)}
        self._differences = {
            name: replace(current, **{name: value})
            for name, value in values.items()
            if value != getattr(current, name)
        }
        self._reported: set[tuple[str, str]] = set()

    def check(self, method: str, subject: str, rule: Rule) -> None:
        """Warn if the newest profile would reject a method that the current one has accepted."""
        if not _rejection(rule, self._newest):
            return
        version = self._newest.name.removeprefix("rabbitmq-")
        for name, profile in self._differences.items():
            if (method, name) not in self._reported and (reason := _rejection(rule, profile)):
                self._reported.add((method, name))
                self._warn(
                    f"RabbitMQ {version} would reject {method} for {subject}: {reason}. The image "
                    f"{self._image} has no fixed version, and may be {version} in Docker. Test "
                    f"that version with --profile {version}; choosing a profile or pinning the "
                    "image's tag silences this warning"
                )


def _rejection(rule: Rule, profile: Profile) -> str:
    try:
        rule(profile)
    except AMQPError as error:
        return " ".join(str(error).split()).rstrip(".")
    return ""
