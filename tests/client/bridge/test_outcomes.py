"""Each outcome of a publish, combined with each failure that can follow it at once.

A link publishes three messages. The outcome of the second is scripted, and the confirms of all
three arrive together with the failure. Every later publish is confirmed.
"""

import pytest

from minibroker.wire.amqp.spec import QueueBind, QueueDeclare, QueueUnbind
from minibroker_client.bridge.ends import EndFailed
from minibroker_client.bridge.forwarding import Forwarder
from minibroker_client.bridge.target import TargetEnd
from minibroker_client.exceptions import ConnectionForced
from minibroker_client.transport.publishes import PublishTracker

from ...support.waiting import wait_until
from .test_forwarding import running

BODIES = [b"1", b"2", b"3"]
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
OUTCOMES = ["confirmed", "returned", "nacked", "refused", "unknown"]
FAILURES = {
    # The failure, and whether the link can still act on the outcome.
    "no failure": True,
    "target lost": True,
    "target lost before the last confirm": True,
    "error while reading a confirm": False,
    "source lost": False,
    "source lost before the confirms": False,
}


class ScriptedChannel:
    """A target channel that stores and returns messages in a real broker, but scripts confirms."""

    def __init__(self, inner, outcome, failure, source):
        self._inner, self._failure, self._source = inner, failure, source
        last = "unknown" if failure == "target lost before the last confirm" else "confirmed"
        self._outcomes = {2: outcome, 3: last}
        self._unsent_confirms = {}
        self.publish_tracker = PublishTracker()
        self.is_lost = False

    def __getattr__(self, name):
        return getattr(self._inner, name)

    @property
    def unconfirmed(self):
        return len(self.publish_tracker)

    def publish(self, exchange, key, *rest):
        number = self.publish_tracker.last + 1
        outcome = self._outcomes.get(number, "confirmed")
        is_acked = outcome in {"confirmed", "returned"}
        if outcome == "returned":
            self._inner.call(QueueUnbind("q", exchange, key))
        if is_acked:
            self._inner.publish(exchange, key, *rest)
            self._inner.wait_for_answers(0)  # a return arrives before its confirm
        self._inner.call(QueueBind("q", exchange, key))
        self.publish_tracker.published(number)
        self.publish_tracker.record_reason(number, "too large", is_permanent=outcome == "refused")
        if outcome != "unknown":
            self._unsent_confirms[number] = is_acked
        if number == len(BODIES):
            self._fail()
        elif number > len(BODIES):
            self._confirm()
        return number

    def _fail(self):
        if self._failure != "source lost before the confirms":
            self._confirm()
        if self._failure.startswith("source lost"):
            self._source.transport.close()
        self.is_lost = self._failure in {"target lost", "error while reading a confirm"}

    def _confirm(self):
        for number in list(self._unsent_confirms):
            self.publish_tracker.record_confirm(number, False, self._unsent_confirms.pop(number))

    def answer(self, number):
        if self._failure == "error while reading a confirm":
            raise ConnectionForced("the backend is down")
        return self.publish_tracker.answer(number)

    def wait_for_answers(self, outstanding, _timeout=None):
        self._confirm()
        if self.unconfirmed > outstanding:  # that confirm will never arrive
            raise ConnectionForced("the target is down")


class ScriptedTarget(TargetEnd):
    """A target whose first channel is scripted."""

    script = None

    def _open_channel(self, transport):
        channel, script, self.script = super()._open_channel(transport), self.script, None
        return channel if script is None else ScriptedChannel(channel, *script)

    def read_confirms(self):
        if getattr(self.raw, "is_lost", False):
            raise EndFailed(self, ConnectionForced("the target is down"))
        super().read_confirms()

    @property
    def answer(self):
        return self._answer_or_none  # as for a backend


def scripted_forwarder(link, outcome, failure):
    forwarder = Forwarder(link)
    forwarder._target = ScriptedTarget(link)
    forwarder._target.script = outcome, failure, forwarder._source
    return forwarder


@pytest.mark.parametrize("policy", ["retry", "dead-letter"])
@pytest.mark.parametrize(("outcome", "failure"), [(o, f) for o in OUTCOMES for f in FAILURES])
def test_a_message_leaves_the_source_only_if_it_is_confirmed_or_rejected_by_policy(
    near, far, link, outcome, failure, policy
):
    near.raw.call(QueueDeclare("dead"))
    near.raw.call(QueueDeclare("out", arguments=DEAD_LETTERS))
    far.raw.call(QueueBind("q", "amq.direct", "q"))
    near.publish(*BODIES, key="out")
    route = {"queue": "out", "exchange": "amq.direct", "routing_key": "q"}
    settings = link(**route, unfit=policy, unroutable=policy)
    with running(settings, scripted_forwarder, outcome=outcome, failure=failure) as forwarder:

        def is_done():
            health = forwarder.health()
            return health.forwarded + health.dead_lettered >= len(BODIES) and health.lag == 0

        wait_until(is_done, forwarder.health)
    assert near.count("out") == 0
    stored, dead = far.bodies(), near.bodies("dead")
    is_rejected = outcome in {"returned", "refused"} and policy == "dead-letter"
    assert {*stored, *dead} == set(BODIES)
    assert set(dead) <= ({b"2"} if is_rejected else set())
    if FAILURES[failure]:
        assert bool(dead) == is_rejected
        assert sorted(stored + dead) == BODIES, "a message with a known outcome was duplicated"
