"""Error messages that quote input show no passwords and no control characters."""

import pytest

from minibroker.common.safe_text import safe_message


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("got 'amqp://ann:s3cret@host/v'", "got 'amqp://ann:**@host/v'"),
        ("got 'amqp://ann:12/s3@cret@host'", "got 'amqp://ann:**@host'"),
        ("cut off: 'amqp://ann:s3cr", "cut off: 'amqp://ann:**"),
        ("got {'a': 1, 'db_password': 's3, cret'}", "got {'a': 1, 'db_password': **}"),
        ("a\x1b[0m\nä\ud800", r"a\x1b[0m\nä\ud800"),
    ],
)
def test_passwords_are_masked_and_control_characters_escaped(message, shown):
    assert safe_message(message) == safe_message(shown) == shown


@pytest.mark.parametrize(
    "message",
    [
        "amqp://host:5672/v cannot be reached",
        "amqp://host:5672: refused",
        "amqp://[::1]:5672/ refused",
        "users[0] 'passenger': name is missing",
    ],
)
def test_other_text_is_unchanged(message):
    assert safe_message(message) == message


def test_a_long_message_keeps_its_start_and_end_and_is_never_cut_before_masking():
    for padding in range(470, 510):
        shown = safe_message(f"start {'x' * 9000} amqp://ann:s3cret@host {'y' * padding} end")
        assert (shown[:5], shown[-3:]) == ("start", "end")
        assert len(shown) < 1100
        assert "cret" not in shown
