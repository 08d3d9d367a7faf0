"""The version check names the side that is older."""

import pytest

from minibroker.common.protocol_number import (
    ANNOUNCEMENT,
    PROTOCOL_KEY,
    PROTOCOL_NUMBER,
    check_peer,
)


@pytest.mark.parametrize(
    ("role", "number", "older"),
    [
        ("broker", None, "the broker"),
        ("broker", "invalid", "the broker"),
        ("broker", PROTOCOL_NUMBER + 1, "this client"),
        ("client", None, "this client"),
        ("client", PROTOCOL_NUMBER + 1, "the broker"),
    ],
)
def test_another_number_is_an_error_that_names_the_older_side(role, number, older):
    check_peer(role, ANNOUNCEMENT, ValueError)
    with pytest.raises(ValueError, match=f"^{older} runs an older release .* Upgrade"):
        check_peer(role, {PROTOCOL_KEY: number}, ValueError)
