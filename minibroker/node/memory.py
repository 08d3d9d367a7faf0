"""The `--memory-limit` of `minibroker serve`.

The setting is a size in bytes, a percentage such as "60%", or "off". The broker enforces a size by
counting its messages. A percentage limits the whole process, which a thread measures. See
docs/design/server.md.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from time import process_time

from ..common.process_memory import (
    ADDRESS_SPACE,
    MemoryMeter,
    available_memory,
    release_free_memory,
    use_one_malloc_arena,
    wait_for_cpu_time,
)
from ..common.real_time import monotonic
from ..model.alarm import SMALL_BACKLOG
from ..model.backlog import estimate_backlog
from ..model.broker_model import BrokerModel

GROWTH_RATE = 2 << 30
"""The fastest expected growth of the process, in bytes per second."""
MIN_INTERVAL = 0.005
MAX_INTERVAL = 1.0
"""The bounds on the time between two measurements, in seconds."""
REVIEW_INTERVAL = 0.1
"""The minimum time between two estimates of the backlog, in seconds."""
REVIEW_SHARE = 0.05
"""The largest share of the time that estimating the backlog and releasing memory may take."""
logger = logging.getLogger("minibroker.serve")


class MemoryLimit:
    """A `--memory-limit` setting, resolved for this process.

    Create it before any thread starts, pass `counted` to the broker as its `memory_limit`, and
    serve inside `enforce`.
    """

    def __init__(self, setting: int | str) -> None:
        self.counted = setting if isinstance(setting, int) else None
        """The limit for a broker that counts its messages, or None."""
        self._setting = setting
        self.process_limit: int | None = None
        """The limit on the whole process, or None."""
        self._baseline = 0
        """The memory that the process used before it accepted clients."""
        is_share = isinstance(setting, str) and setting.endswith("%")
        self._available = available = available_memory() if is_share else None
        if available is None:
            return
        self.process_limit = round(available.size * float(str(setting).removesuffix("%")) / 100)
        if available.source == ADDRESS_SPACE:
            use_one_malloc_arena()
        with closing(MemoryMeter()) as meter:
            if not meter.read():
                self.counted, self.process_limit = self.process_limit, None

    @contextmanager
    def enforce(self, model: BrokerModel) -> Iterator[None]:
        """Measure the process until the context exits, if the limit applies to the process."""
        available, limit = self._available, self.process_limit
        if available is None or limit is None:
            yield
            return
        with closing(MemoryMeter(available.source == ADDRESS_SPACE)) as meter:
            watcher = MemoryWatcher(model, limit, available.size, meter.read)
            watcher.check()
            self._baseline = watcher.alarm.used
            threading.Thread(target=watcher.run, name="minibroker-memory", daemon=True).start()
            try:
                yield
            finally:
                watcher.stop()

    def log(self) -> None:
        """Log the limit, and warn if the process has no room below it."""
        available, limit = self._available, self.process_limit
        fields = {"fields": {"memory_limit": self.counted if limit is None else limit}}
        if available is not None and limit is not None:
            share = f"{self._setting} of {_mib(available.size)} ({available.source})"
            logger.info("memory limit: %s for the process, %s", _mib(limit), share, extra=fields)
            if self._baseline > limit:
                logger.warning(
                    "the process already uses %s, which is above its memory limit; give it more "
                    "memory, or set --memory-limit",
                    _mib(self._baseline),
                )
        elif self.counted is not None:
            logger.info("memory limit: %d bytes for messages", self.counted, extra=fields)
        elif self._setting == "off":
            logger.info("memory limit: off", extra=fields)
        else:
            logger.warning(
                "no memory limit, because the available memory is unknown; set --memory-limit to "
                "a size such as 1GiB"
            )


class MemoryWatcher:
    """Gives a broker a `ProcessAlarm`, and keeps it up to date.

    Args:
        model: The broker. It must not have a memory limit yet.
        limit: The limit on the process, in bytes.
        available: The memory that the process may use, in bytes.
        measure: Returns the memory that the process uses, in bytes.
        now: Returns a monotonic time in seconds.
    """

    def __init__(
        self,
        model: BrokerModel,
        limit: int,
        available: int,
        measure: Callable[[], int],
        now: Callable[[], float] = monotonic,
    ) -> None:
        self._model = model
        self._measure = measure
        self._now = now
        self._next_review = now()
        self._backlog = 0
        self._stopping = threading.Event()
        self._checking = threading.Lock()
        with model.lock:
            self.alarm = model.limit_process(limit, ceiling=max(limit, (limit + available) // 2))

    def run(self) -> None:
        """Measure repeatedly until `stop` is called, but not while the process is idle.

        This needs its own thread: one event-loop iteration can read many megabytes.
        """
        interval, checked_at = MIN_INTERVAL, -MIN_INTERVAL
        while not self._stopping.wait(interval):
            unused = checked_at + MIN_INTERVAL - process_time()
            if unused > 0 and not self.alarm.active:
                wait_for_cpu_time(unused)
            checked_at = process_time()
            try:
                with self._checking:
                    interval = 0 if self._stopping.is_set() else self.check()
            except Exception as error:  # noqa: BLE001 -- reported, and the limit must stay in force
                self._model.on_error("checking the memory limit", error)

    def stop(self) -> None:
        """End the measurements. The thread may exit a few milliseconds of CPU time later."""
        with self._checking:
            self._stopping.set()

    def check(self) -> float:
        """Measure once and update the alarm. Returns the seconds until the next check is due."""
        alarm, used = self.alarm, self._measure()
        if used + alarm.reserved > alarm.limit and self._now() >= self._next_review:
            self._review()
            used = self._measure()
        with self._model.lock:
            alarm.on_measured(used, self._backlog)
        if alarm.active:
            return REVIEW_INTERVAL
        room = max(alarm.limit - used, (alarm.ceiling - used) / 4)
        return min(max(room / GROWTH_RATE, MIN_INTERVAL), MAX_INTERVAL)

    def _review(self) -> None:
        """Release the memory that consumers have freed, and estimate the remaining backlog."""
        with self._model.lock:
            started = self._now()
            enough = self.alarm.limit * SMALL_BACKLOG
            self._backlog = estimate_backlog(self._model.vhosts.values(), enough)
            release_free_memory()
            ended = self._now()
        self._next_review = ended + max(REVIEW_INTERVAL, (ended - started) / REVIEW_SHARE)


def _mib(size: int) -> str:
    return f"{size / (1 << 20):,.0f} MiB"
