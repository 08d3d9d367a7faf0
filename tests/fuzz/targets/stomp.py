"""A fuzz target for the STOMP server."""

from minibroker import Broker, ManualClock

from ...server.stomp.stomp_pair import Stomp, encode, summary
from ...support.invariants import check_invariants
from ..target import Target

TOKENS = [b"\0", b"\n", b"\r\n", b"\\c", b"\\", b":", b"%2F", b"/", b"true", b"content-length:"]
DURABLE = {"id": "d", "durable": "true", "auto_delete": "false"}


def seeds():
    frames = [
        encode("SUBSCRIBE", id="s", destination="/queue/q", ack="client", prefetch_count=2),
        encode("SUBSCRIBE", destination="/topic/a.*", x_message_ttl=5, receipt="1", **DURABLE),
        encode("SUBSCRIBE", destination="/exchange/amq.direct/k", x_priority=1),
        encode("SEND", b"a\0b", destination="/topic/a.b", priority=1, timestamp=1, note="a:b"),
        encode("BEGIN", transaction="t"),
        encode("SEND", destination="q", reply_to="/temp-queue/r", transaction="t", receipt="2"),
        encode("COMMIT", transaction="t", receipt="3"),
        encode("NACK", id="T_s@@session-x@@1", requeue="false"),
        encode("UNSUBSCRIBE", **DURABLE),
        encode("DISCONNECT", receipt="4"),
    ]
    logins = (encode("CONNECT", accept_version=each, heart_beat="1,1") for each in ("1.0", "1.2"))
    return [each + b"".join(frames) for each in logins]


def serve(data):
    with Broker(clock=ManualClock(), memory_limit=1 << 20) as broker:
        watcher, client = Stomp(broker).connect(), Stomp(broker)
        watcher.send("SUBSCRIBE", destination="/topic/#")
        client.feed(data[:50])
        client.feed(data[50:])
        client.server.lost()
        watcher.read()
        if not broker._model.flow_control.blocked:
            assert summary(watcher.send("SEND", b"ok", destination="/topic/check"))[-1] == b"ok"
        check_invariants(broker)


TARGETS = [Target("session", serve, seeds, (), TOKENS, inputs=100)]
