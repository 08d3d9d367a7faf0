"""PyInstaller hook for the Kombu transport and the Kombu modules that it imports dynamically."""

from __future__ import annotations

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = [
    *collect_submodules("minibroker.kombu"), "amqp", "amqp.exceptions", "amqp.protocol",
    "kombu.exceptions", "kombu.transport.base", "kombu.transport.pyamqp", "kombu.utils.text",
]  # fmt: skip
