"""When a link blames a message for a failure. With `unfit="drop"`, a wrong blame loses it."""

import pytest

from minibroker_client.bridge.transforms import OutgoingMessage
from minibroker_client.bridge.unsettled import (
    LOSSES_BEFORE_SUSPECT,
    SUSPECT_WINDOW,
    PoisonMessageDetector,
)

LAST_LOSS = LOSSES_BEFORE_SUSPECT - 1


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
