"""Error replies are classified by their code, whatever their wording."""

from __future__ import annotations

import pytest
from redis import exceptions

from minibroker_client.backends.redis.errors import error_code
from minibroker_client.remote.driver import DriverError

IN_SCRIPT = "Error running script (call to f_4d): @user_script:1: "


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (exceptions.OutOfMemoryError("reworded"), "OOM"),
        (exceptions.NoPermissionError("XADD q body used memory > 'maxmemory'"), "NOPERM"),
        (exceptions.ResponseError("MASTERDOWN reworded"), "MASTERDOWN"),
        (exceptions.ResponseError("NOGROUP No such key 'WRONGTYPE '"), "NOGROUP"),
        (exceptions.ResponseError(f"{IN_SCRIPT}WRONGTYPE reworded"), "WRONGTYPE"),
        (exceptions.ResponseError(f"{IN_SCRIPT}@user_script: 1: -OOM reworded"), "OOM"),
        (exceptions.ResponseError("no such key: NOGROUP "), ""),
        (exceptions.ConnectionError("OOM is unreachable"), ""),
    ],
)
def test_the_code_is_found_in_each_form_of_reply(error, code):
    wrapped = DriverError("Redis")
    wrapped.__cause__ = error
    assert error_code(error) == error_code(wrapped) == code
