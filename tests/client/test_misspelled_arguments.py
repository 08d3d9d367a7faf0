"""An unknown keyword argument raises an error that suggests the intended one."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Consumer, Exchange, Producer, Queue
from minibroker_client.common import Broadcast

if TYPE_CHECKING:
    from collections.abc import Callable


@pytest.mark.parametrize(
    ("make", "wrong", "suggestion"),
    [
        (lambda **given: Queue("q", **given), "durabel", "did you mean 'durable'"),
        (lambda **given: Broadcast("b", **given), "exclusve", "did you mean 'exclusive'"),
        (lambda **given: Exchange("e", **given), "auto-delete", "did you mean 'auto_delete'"),
        (lambda **given: Consumer(None, [], **given), "callback", "did you mean 'callbacks'"),
        (lambda **given: Producer(None, **given), "serialiser", "did you mean 'serializer'"),
        (lambda **given: Connection("memory://", **given), "user_id", "did you mean 'userid'"),
        (lambda **given: Connection("memory://", **given), "insist", "remove it"),
        (lambda **given: Connection("memory://", **given), "credential_provider", "a function"),
    ],
)  # fmt: skip
def test_the_error_suggests_a_replacement(
    make: Callable[..., Any], wrong: str, suggestion: str
) -> None:
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{wrong}'.*{suggestion}"):
        make(**{wrong: True})


def test_other_type_errors_are_unchanged() -> None:
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'channel'"):
        Producer()
    with pytest.raises(TypeError, match="not iterable"):
        Queue("q", bindings=3)


def test_the_wrapper_keeps_the_constructors_signature() -> None:
    assert "max_priority" in inspect.signature(Queue).parameters
