"""Logins that are refused although everything is right."""

from __future__ import annotations

from minibroker.testing.faults.faults import RefusingUsers


def test_whoever_is_refused_has_the_wrong_password_however_right_it_is() -> None:
    asked: list[str] = []

    def refuses(name: str) -> bool:
        asked.append(name)
        return len(asked) == 1

    users = RefusingUsers(refuses)
    assert not users.verify("guest", b"guest")
    assert users.verify("guest", b"guest")
    assert not users.verify("guest", b"wrong")
    assert asked == ["guest", "guest", "guest"]
    assert users.knows("guest")
