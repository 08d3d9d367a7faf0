"""Imports the code that a broker otherwise imports on first use.

A background broker may outlive its installation, which a deploy deletes or upgrades in place.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from importlib import import_module
from pkgutil import walk_packages

from ..common.compression import CODECS

PACKAGES = "common", "core", "history", "jobs", "model", "server", "shared", "storage", "wire"
OTHER_MODULES = "email.message", "minibroker.management.directory_api", "regex", "zlib_ng.zlib_ng"


@cache
def preload_broker() -> None:
    """Import the broker's features, and the HTTP API for the clients of a data directory.

    This raises nothing, because the broker must keep serving. A feature reports its own error.
    """
    for name in PACKAGES:
        _import_package(f"minibroker.{name}")
    for name in OTHER_MODULES:
        with suppress(Exception):
            import_module(name)
    for codec in CODECS:
        with suppress(Exception):
            codec.load()


def preload_server() -> None:
    """Import the broker's features, and load the web UI if its extra is installed."""
    preload_broker()
    with suppress(ImportError):
        from ..management.preloading import preload_web_server  # noqa: PLC0415 -- an optional extra

        _import_package("minibroker.management")
        preload_web_server()


def _import_package(name: str) -> None:
    with suppress(Exception):
        for module in walk_packages(import_module(name).__path__, f"{name}."):
            with suppress(Exception):
                import_module(module.name)
