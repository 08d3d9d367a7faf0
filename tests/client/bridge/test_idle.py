"""An idle link does not poll, and still reacts at once to a delivery, an outage or a stop."""

from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker_client.bridge import Bridge, idle

from ...support.waiting import TIMEOUT, wait_until


@pytest.fixture
def waits(monkeypatch):
    """Return the timeouts of the link's idle waits. No lag measurement ends such a wait."""
    found, wait = [], idle.wait_for_any
    monkeypatch.setattr(idle, "wait_for_any", lambda *a: (found.append(a[1]), wait(*a)))
    monkeypatch.setattr("minibroker_client.bridge.forwarding.POLL_INTERVAL", 0.002)
    monkeypatch.setattr("minibroker_client.bridge.forwarding.IDLE_LAG_INTERVAL", 10 * TIMEOUT)
    return found


def wait_until_asleep(waits):
    wait_until(lambda: waits and waits[-1] > 1)
    waits.clear()


@pytest.mark.parametrize("scheme", [None, "url", "native_url"])
def test_delivery_and_stop_end_the_wait(near, far, link, waits, scheme):
    with ExitStack() as stack:
        ends = {"source": near.where, "target": far.where}
        if scheme is not None:
            ends = {
                side: getattr(stack.enter_context(broker.listen()), scheme)
                for side, broker in ends.items()
            }
        bridge = stack.enter_context(Bridge(link(**ends)))
        wait_until_asleep(waits)
        near.publish(b"reading")
        wait_until(lambda: bridge.health()["up"].forwarded)
        wait_until_asleep(waits)
        bridge.stop()
        wait_until(lambda: not any(each.is_alive() for each in bridge._threads))


def test_mqtt_target_is_not_polled(near, far, link, waits):
    with far.where.listen(mqtt=0) as server, Bridge(link(target=server.mqtt_url)):
        wait_until_asleep(waits)


@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("over_tcp", [False, True])
def test_lost_connection_ends_the_wait(link, waits, side, over_tcp):
    with Broker() as broker, broker.listen() as server:
        broker.connect().channel().declare_queue("q", durable=True)
        with Bridge(link(**{side: server.url if over_tcp else broker})) as bridge:
            wait_until_asleep(waits)
            broker.close()
            wait_until(lambda: bridge.health()["up"].state == "retrying")
