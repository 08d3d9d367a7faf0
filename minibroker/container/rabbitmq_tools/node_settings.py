"""The operations that change a running node's watermarks and log level.

RabbitMQ blocks all publishers as soon as a watermark is exceeded, and test suites rely on that to
provoke `connection.blocked`. The broker's own limits are more lenient: they block only while there
is a backlog, or only messages for the data directory. Watermarks therefore have their own alarms.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from ...broker.broker import Broker
from ...common.process_memory import available_memory, release_free_memory
from ...management.process import memory_used
from ...model.alarm import ProcessAlarm
from ...model.flow_control import DISK_WATERMARK, MEMORY_WATERMARK
from ...node.option_error import OptionError
from ...node.process import BrokerProcess
from .endpoint import Request

CHECK_INTERVAL = 1.0
"""Seconds between two comparisons with a watermark."""
Setting = dict[str, float]
"""Either `absolute`, in bytes, or `relative`, as a multiple of the available memory."""


class NodeSettings:
    """Performs the operations. A watermark lasts until the broker is closed."""

    def __init__(self, process: BrokerProcess) -> None:
        self._process = process
        self._memory_setting: Setting = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self.operations: dict[str, Callable[[Request], Awaitable[object]]] = {
            "memory_watermark": self._memory_watermark,
            "set_disk_watermark": self._set_disk_watermark,
            "set_log_level": self._set_log_level,
            "set_memory_watermark": self._set_memory_watermark,
        }

    async def _set_log_level(self, request: Request) -> None:
        logging.getLogger().setLevel(request["level"])

    async def _memory_watermark(self, _: Request) -> Setting:
        if MEMORY_WATERMARK in self._process.broker._model.flow_control.watermarks:
            return self._memory_setting
        configured = self._process.config.memory_limit
        if isinstance(configured, int):
            return {"absolute": configured}
        return {"relative": 1.0 if configured == "off" else round(float(configured[:-1]) / 100, 9)}

    async def _set_memory_watermark(self, request: Request) -> None:
        self._watch(MEMORY_WATERMARK, _in_bytes(request["setting"]), _check_memory)
        self._memory_setting = request["setting"]

    async def _set_disk_watermark(self, request: Request) -> None:
        limit, durability = _in_bytes(request["setting"]), self._process.broker._durability
        if durability is not None:
            await asyncio.to_thread(durability.change_limits, lambda old: replace(old, free=limit))
        self._watch(DISK_WATERMARK, limit, _check_disk)

    def _watch(self, reason: str, limit: int, check: Callable[[Broker, int], bool]) -> None:
        """Call `check` now, and then regularly for as long as it returns true."""
        broker, loop = self._process.broker, asyncio.get_running_loop()

        def repeat() -> None:
            if not broker.closed and check(broker, limit):
                self._timers[reason] = loop.call_later(CHECK_INTERVAL, repeat)

        if reason in self._timers:
            self._timers.pop(reason).cancel()
        broker._model.flow_control.watermarks[reason] = limit
        repeat()


def _in_bytes(setting: Setting) -> int:
    if "absolute" in setting:
        return int(setting["absolute"])
    return int(setting["relative"] * _available_memory())


def _available_memory() -> int:
    if available := available_memory():
        return available.size
    raise OptionError("the available memory is unknown; use an absolute limit")


def _check_memory(broker: Broker, limit: int) -> bool:
    """Update the alarm, and return false once the broker's own memory limit has taken over.

    That limit reacts faster, and allows for memory that Python retains after the queues drain.
    """
    release_free_memory()
    is_exceeded, alarm = memory_used() >= limit, broker._model.alarm
    _set_alarm(broker, MEMORY_WATERMARK, is_exceeded, limit)
    if is_exceeded or alarm is None:
        return True
    with broker._model.lock:
        alarm.limit = limit
        if isinstance(alarm, ProcessAlarm):
            alarm.ceiling = max(limit, (limit + _available_memory()) // 2)
        alarm.update()
    return False


def _check_disk(broker: Broker, limit: int) -> bool:
    free = shutil.disk_usage(broker.directory or Path.cwd()).free
    _set_alarm(broker, DISK_WATERMARK, free < limit, limit)
    return True


def _set_alarm(broker: Broker, reason: str, is_active: bool, limit: int) -> None:
    flow_control = broker._model.flow_control
    with broker._model.lock:
        if is_active:
            flow_control.block(reason, lambda: f"rabbitmqctl set the {reason} to {limit} bytes")
        else:
            flow_control.unblock(reason)
