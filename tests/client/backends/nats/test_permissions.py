"""Users who are allowed only some subjects."""

import re
from pathlib import Path

from minibroker import Broker
from minibroker_client import Connection, Exchange, Queue
from minibroker_client.bridge import Bridge, BridgeLink

from ....support.waiting import TIMEOUT, wait_until

MANUAL = Path(__file__).parents[4] / "docs/backends/nats.md"


def subjects(permission):
    row = re.search(rf"^\| {permission} \|.*", MANUAL.read_text(encoding="utf-8"), re.MULTILINE)
    return re.findall(r"`(.+?)`", row[0])


def test_the_manuals_subjects_are_sufficient(server):
    permissions = {each: subjects(each) for each in ("publish", "subscribe")}
    user = {"user": "app", "password": "p", "permissions": permissions}
    server.configure(authorization={"users": [user]})
    server.start()
    dead_lettering = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    with Connection(f"nats://app:p@127.0.0.1:{server.port}") as connection:
        dead = connection.SimpleQueue(Queue("dead", Exchange("ex"), "dead", auto_delete=True))
        jobs = connection.SimpleQueue("jobs", queue_args={"x-max-priority": 1})
        waiting = connection.SimpleQueue("wait", queue_args={"x-message-ttl": 1, **dead_lettering})
        waiting.put("expired")
        assert dead.get(timeout=TIMEOUT).payload == "expired"
        jobs.put("purged")
        assert jobs.clear() == 1
        jobs.put("job", priority=1, delay_seconds=1)
        jobs.get(timeout=TIMEOUT).requeue()
        jobs.get(timeout=TIMEOUT).ack()
        assert jobs.qsize() == 0
        waiting.queue.delete(if_empty=True, if_unused=True)
    assert "Violation" not in server.running.written()


def test_a_bridge_keeps_the_messages_for_a_forbidden_queue_and_forwards_the_others(server):
    permissions = {"publish": {"allow": [">"], "deny": ["minibroker.forbidden"]}}
    server.configure(
        authorization={"users": [{"user": "app", "password": "p", "permissions": permissions}]}
    )
    server.start()
    url = f"nats://app:p@127.0.0.1:{server.port}"
    with Broker() as source, Connection(source) as near, Connection(url) as far:
        everything = Queue("out", Exchange("all", "fanout"))
        for name in ("forbidden", "allowed"):
            far.SimpleQueue(name)
            near.Producer().publish(1, name, exchange="all", declare=[everything])
        link = BridgeLink(
            name="up", source=source, queue="out", target=url, exchange="", unfit="drop",
            interval_start=0.01, interval_step=0,
        )  # fmt: skip
        with Bridge(link) as bridge:
            wait_until(lambda: (now := bridge.health()["up"]).aside or now.dropped, bridge.health)
            health = bridge.health()["up"]
        assert (health.forwarded, health.dropped) == (1, 0)
        assert everything(near.channel()).get().delivery_info["routing_key"] == "forbidden"
