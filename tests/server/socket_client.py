"""The former names of `RawClient`, which tests/interop still imports."""

from ..support.raw_client import RawClient


class Caller(RawClient):
    rest = RawClient.read_until_closed
    goodbye = RawClient.close_gracefully
