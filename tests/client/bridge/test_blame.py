"""When a link blames a message for a failure. With `unfit="drop"`, a wrong blame loses it."""

import pytest

from minibroker_client.bridge.ends import EndFailed
from minibroker_client.bridge.extensions import MessageForbidden
from minibroker_client.bridge.forwarding import Forwarder
from minibroker_client.bridge.target import ATTEMPTED
from minibroker_client.bridge.transforms import OutgoingMessage
from minibroker_client.bridge.unsettled import (
    LOSSES_BEFORE_SUSPECT,
    SUSPECT_WINDOW,
    PoisonMessageDetector,
)
from minibroker_client.exceptions import AccessRefused, ConnectionForced, PreconditionFailed
from minibroker_client.transport.base import Capabilities

LAST_LOSS = LOSSES_BEFORE_SUSPECT - 1
SUSPECT = {"overtaken": True, "send_alone": True, "connection_losses": LAST_LOSS}


@pytest.mark.parametrize(
    ("earlier_losses", "seconds", "has_other_suspect", "is_blamed"),
    [
        pytest.param(LAST_LOSS, SUSPECT_WINDOW, False, True, id="fails as often again"),
        pytest.param(LAST_LOSS - 1, 0, False, False, id="too few losses"),
        pytest.param(LAST_LOSS, SUSPECT_WINDOW + 1, False, False, id="long after the publish"),
        pytest.param(LAST_LOSS, 0, True, False, id="another message fails too"),
    ],
)
def test_an_overtaken_message_is_blamed_only_if_it_alone_keeps_breaking_the_connection(
    earlier_losses, seconds, has_other_suspect, is_blamed
):
    detector, outgoing = PoisonMessageDetector(), OutgoingMessage(1, "q", b"", {})
    outgoing.overtaken = outgoing.send_alone = True
    outgoing.connection_losses, outgoing.sent_at = earlier_losses, 100
    if has_other_suspect:
        detector._suspect = OutgoingMessage(2, "q", b"", {})
    assert detector.is_cause(outgoing, 100 + seconds) == is_blamed


@pytest.mark.parametrize(
    ("error", "in_flight", "history", "is_backend", "is_dropped"),
    [
        pytest.param(PreconditionFailed, 1, {}, False, True, id="its own error"),
        pytest.param(PreconditionFailed, 2, {}, False, False, id="either message's error"),
        pytest.param(MessageForbidden, 1, {}, False, False, id="forbidden"),
        pytest.param(ConnectionForced, 1, {}, False, False, id="first loss"),
        pytest.param(ConnectionForced, 1, {"send_alone": True}, False, False, id="loss in a retry"),
        pytest.param(ConnectionForced, 1, SUSPECT, False, True, id="suspect"),
        pytest.param(ConnectionForced, 1, SUSPECT, True, False, id="suspect on a backend"),
        pytest.param(AccessRefused, 1, SUSPECT, False, False, id="suspect without permission"),
        pytest.param(TimeoutError, 1, SUSPECT, False, False, id="suspect without an answer"),
    ],
)
def test_a_failed_target_drops_only_a_message_that_has_caused_the_failure(
    near, link, monkeypatch, error, in_flight, history, is_backend, is_dropped
):
    near.publish(*[b""] * in_flight)
    forwarder = Forwarder(link(unfit="drop"), clock=lambda: 0.0)
    source, target, held = forwarder._source, forwarder._target, forwarder._held
    source.open()
    target.open()
    source.consume()
    forwarder._read_source()
    while held.unsent:
        held.sent.append(outgoing := held.unsent.popleft())
        for name, value in {"number": ATTEMPTED, **history}.items():
            setattr(outgoing, name, value)
    monkeypatch.setattr(Capabilities, "_is_backend", is_backend)
    forwarder._close_target(error("failed"))
    monkeypatch.undo()
    forwarder._ack()
    assert len(held) + held.aside == in_flight - is_dropped
    assert bool(held.size) != is_dropped
    if held.aside:  # or else the next lost connection would drop it
        assert (outgoing.send_alone, outgoing.overtaken) == (True, False)
    forwarder.stop()
    forwarder.run()
    assert near.count() == in_flight - is_dropped


def test_a_lost_source_leaves_no_message_whose_tag_could_ack_another(link):
    forwarder = Forwarder(link())
    forwarder._held.add(OutgoingMessage(1, "q", b"", {}))
    forwarder._suspect._suspect = OutgoingMessage(2, "q", b"", {})
    forwarder._close_end(EndFailed(forwarder._source, ConnectionForced("lost")))
    forwarder._suspect.release_suspect(forwarder._held)
    assert len(forwarder._held) == 0
    forwarder.stop()
    forwarder.run()
