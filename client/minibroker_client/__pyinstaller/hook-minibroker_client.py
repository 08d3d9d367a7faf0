"""PyInstaller hook for the client: built-in and third-party transports, and installed drivers."""

from __future__ import annotations

from importlib.metadata import entry_points
from importlib.util import find_spec

from PyInstaller.utils.hooks import collect_submodules, copy_metadata

from minibroker_client.transport import GROUP

LIBRARIES = (
    "azure.identity", "azure.servicebus", "boto3", "brotli", "compression.zstd", "lz4.frame",
    "msgpack", "nats", "pickle", "psycopg", "pymongo", "redis", "yaml",
)  # fmt: skip
"""Optional libraries that are imported when a URL, serializer or compression codec needs them."""


def _is_installed(name: str) -> bool:
    try:
        return find_spec(name) is not None
    except ModuleNotFoundError:  # The parent package is missing.
        return False


_third_party_transports = entry_points(group=GROUP)
hiddenimports = [
    *collect_submodules("minibroker_client", filter=lambda name: "__pyinstaller" not in name),
    *filter(_is_installed, LIBRARIES),
    *(point.module for point in _third_party_transports),
]
datas = [
    each
    for point in _third_party_transports
    if point.dist is not None
    for each in copy_metadata(point.dist.name)
]
