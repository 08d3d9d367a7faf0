"""The dialect of a data directory, whether it is opened in process or shared."""

from __future__ import annotations

from collections.abc import Iterable

from ...settings.parameters import Parameters
from .rabbitmq import Dialect

OLDER_MAX_TIMER_DELAY = 49 * 86_400_000


class DirectoryDialect(Dialect):
    """A broker that runs only while its application does, and has no default consumer timeout."""

    has_consumer_timeout = False

    def _max_timer_delay(self) -> int:
        """Allow for an older broker process, which has timers but does not announce them."""
        return super()._max_timer_delay() or OLDER_MAX_TIMER_DELAY


def is_data_directory(urls: Iterable[Parameters]) -> bool:
    """Return whether every URL leads to an application's data directory, and not to a server.

    A test broker does not count, because it stands in for RabbitMQ with certain `plugins`.
    """
    return all(
        url.transport == "file"
        or (getattr(url.broker, "directory", None) and not hasattr(url.broker, "plugins"))
        for url in urls
    )
