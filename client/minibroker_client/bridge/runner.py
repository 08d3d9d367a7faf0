"""`Bridge`, which runs one or more links in this process, each in its own thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from itertools import combinations
from typing import Self

from .declaring import with_shared_bindings
from .forwarding import Forwarder
from .health import Health
from .link import BridgeLink, LinkError
from .locations import mqtt_sessions_of
from .loops import reject_cycles, stamps_of, with_opposites


class Bridge:
    """Forwards messages along one or more links, each in its own background thread.

    Call `start` and `stop`, or use the bridge as a context manager. All methods may be called from
    any thread.

    Links that run in opposite directions between the same two brokers are automatically added to
    each other's `opposite` setting.

    Args:
        *links: The links to run.

    Raises:
        LinkError: No link was given, two links have the same name or MQTT client ID, or the links
            would forward a message back into a queue that it came from.

    Example:
        ```python
        from minibroker_client import Connection
        from minibroker_client.bridge import Bridge, BridgeLink

        link = BridgeLink(
            source="memory://edge", queue="readings", target="memory://central", exchange=""
        )
        with Connection("memory://edge") as edge, Connection("memory://central") as central:
            outgoing, incoming = edge.SimpleQueue("readings"), central.SimpleQueue("readings")
            outgoing.put({"celsius": 21})
            with Bridge(link):
                message = incoming.get(timeout=30)
                message.ack()
        assert message.payload == {"celsius": 21}
        ```
    """

    def __init__(self, *links: BridgeLink) -> None:
        if not links:
            raise LinkError("a bridge requires at least one link")
        names = [link.name for link in links]
        for name in names:
            if names.count(name) > 1:
                raise LinkError(f"two links are named {name!r}; give each link a unique name")
        linked = with_opposites(with_shared_bindings(links))
        reject_cycles(linked)
        _reject_shared_client_ids(linked)
        stamps = stamps_of(linked)
        self._forwarders = [Forwarder(link, stamps=stamps) for link in linked]
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        """Start the links and return immediately.

        If a source or target is unreachable, its link keeps retrying in the background.

        Raises:
            RuntimeError: The bridge has already been started. A bridge cannot be restarted.
        """
        if self._threads:
            raise RuntimeError("the bridge has already been started")
        self._threads = [
            threading.Thread(target=each.run, name=f"bridge {each.link.name}", daemon=True)
            for each in self._forwarders
        ]
        for thread in self._threads:
            thread.start()

    def stop(self, timeout: float | None = None) -> bool:
        """Stop all links and wait for them to finish.

        Each link waits briefly for outstanding confirms and acks the confirmed messages. All other
        messages stay at the source.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits until all links have stopped.

        Returns:
            `True` if all links have stopped, or `False` if the timeout expired first.
        """
        for each in self._forwarders:
            each.stop()
        return self.join(timeout)

    def join(self, timeout: float | None = None) -> bool:
        """Wait until all links have stopped or failed, without asking them to stop.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Returns:
            `True` if no link is running, or `False` if the timeout expired first.
        """
        end = None if timeout is None else time.monotonic() + timeout
        started = self._forwarders if self._threads else []
        for each in started:
            each.ended.wait(None if end is None else max(0.0, end - time.monotonic()))
        return all(each.ended.is_set() for each in started)

    def health(self) -> dict[str, Health]:
        """Report the state and counters of each link.

        Returns:
            A `Health` snapshot for each link, keyed by the link's name.
        """
        return {each.link.name: each.health() for each in self._forwarders}

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _reject_shared_client_ids(links: Sequence[BridgeLink]) -> None:
    """Raise `LinkError` if two ends could lose messages by taking over each other's session.

    Two targets only cause duplicates, unless a link discards a message for the lost connections.
    """
    ends = [(each, "source", mqtt_sessions_of(each._source_connection())) for each in links]
    ends += [(each, "target", mqtt_sessions_of(each._target_connection())) for each in links]
    for (one, side, sessions), (other, other_side, others) in combinations(ends, 2):
        is_safe = side == other_side == "target" and one.unfit == other.unfit == "retry"
        if not is_safe and (shared := sessions & others):
            raise LinkError(
                f"the {side} of link {one.name!r} and the {other_side} of link {other.name!r} both "
                f"use the MQTT client ID {shared.pop()[0]!r}, so they would disconnect each other "
                "and lose messages; give each its own client_id"
            )
