"""With a queue filter, the message history shows and matches the outcome in that queue."""

import pytest

from minibroker import Broker
from minibroker.management.journeys.outcomes import OUTCOMES

from .celery_messages import CeleryMessages

ORIGIN = {
    "x-original-queue": "work",
    "x-original-exchange": "amq.fanout",
    "x-original-routing-key": "",
    "x-exception-type": "KeyError",
}


@pytest.fixture
def broker(clock):
    with Broker(clock=clock, history=30) as broker:
        broker._materialize_guest()
        yield broker


def dead_letters_to(queue, ttl=None):
    target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
    return target if ttl is None else target | {"x-message-ttl": ttl}


class Fanout:
    """One Celery task that is published to `work` and `audit`, and the actions on it."""

    def __init__(self, broker, clock, arguments):
        self.broker, self.clock, self.channel = broker, clock, broker.connect().channel()
        self.celery = CeleryMessages(self.channel)
        queues = {"work": arguments, "audit": {}, "dead": {}, "work.dead": {}}
        queues |= dict.fromkeys(["retry", "work.retry.1s"], dead_letters_to("work", ttl=1000))
        for name, each in queues.items():
            self.channel.declare_queue(name, durable=True, arguments=each)
        for name in ("work", "audit"):
            self.channel.bind_queue(name, "amq.fanout", "")
        self._publish("amq.fanout", "", {})

    def run(self, actions):
        for action in actions.split(", "):
            name, *arguments = action.split()
            getattr(self, name)(*arguments)

    def _publish(self, exchange, key, headers):
        self.celery.publish(exchange, key, [], headers={"task": "pay", "id": "a", **headers})

    def get(self, queue):
        return self.channel.get(queue).entry.tag

    def ack(self, queue):
        self.channel.ack(self.get(queue))

    def nack(self, queue):
        self.channel.nack(self.get(queue))

    def reject(self, queue):
        self.channel.reject(self.get(queue), requeue=False)

    def purge(self, queue):
        self.channel.purge_queue(queue)

    def move(self, queue, target):
        self.broker.contents.move(queue, target)

    def wait(self):
        self.clock.advance(2)

    def report(self, state):
        self.celery.event("a", state)

    def fail(self, target):
        """Replace the message in `work` with a copy in `target`, as a `Worker` does."""
        tag = self.get("work")
        counter = "x-attempts" if target == "work.dead" else "x-retry-count"
        self._publish("", target, ORIGIN | {counter: 1})
        self.channel.ack(tag)


def summary(row):
    """Format a row as its outcome, its other outcomes, and `!` if it has an exception."""
    others = [each for each in row["outcomes"] if each != row["outcome"]]
    return " ".join([row["outcome"], *others, *["!"] * ("failure" in row)])


TO_DEAD, TO_RETRY = dead_letters_to("dead"), dead_letters_to("retry")
DEAD_LETTERED = "dead-lettered rejected"
CASES = {
    "acked": ({}, "ack work", {"work": "acked"}),
    "unacked": ({}, "get work", {"work": "unacked"}),
    "requeued": ({}, "nack work", {"work": "requeued"}),
    "rejected": ({}, "reject work", {"work": "rejected"}),
    "expired": ({"x-message-ttl": 1000}, "wait", {"work": "expired"}),
    "purged": ({}, "purge work", {"work": "removed"}),
    "full": ({"x-max-length": 0, "x-overflow": "reject-publish"}, "wait", {"work": "dropped"}),
    "moved": ({}, "move work dead", {"work": "removed", "dead": "ready"}),
    "stream": ({"x-queue-type": "stream"}, "ack audit", {"work": "ready", "audit": "acked"}),
    "dead letter": (TO_DEAD, "reject work", {"work": DEAD_LETTERED, "dead": "ready dead-lettered"}),
    "consumed dead letter": (
        TO_DEAD, "reject work, ack dead", {"work": DEAD_LETTERED, "dead": "acked dead-lettered"}
    ),
    "expired dead letter": (
        dead_letters_to("dead", ttl=1000), "wait", {"work": "dead-lettered expired"}
    ),
    "unroutable dead letter": (
        dead_letters_to("nowhere"), "reject work", {"work": "dropped rejected dead-lettered"}
    ),
    "requeued dead letter": (
        TO_DEAD, "reject work, move dead work",
        {"work": "ready rejected dead-lettered", "dead": "removed dead-lettered"},
    ),
    "retry loop, returned": (
        TO_RETRY, "reject work, wait",
        {"work": "ready rejected dead-lettered", "retry": "dead-lettered expired"},
    ),
    "retry loop, second round": (
        TO_RETRY, "reject work, wait, reject work",
        {"work": DEAD_LETTERED, "retry": "ready dead-lettered expired"},
    ),
    "retry loop, acked": (
        TO_RETRY, "reject work, wait, ack work", {"work": "acked rejected dead-lettered"}
    ),
    "failed task": ({}, "ack work, report failed", {"work": "failed acked !"}),
    "successful task": ({}, "ack work, report succeeded", {"work": "acked succeeded"}),
    "job awaits its retry": (
        {}, "fail work.retry.1s",
        {"work": "delayed retried !", "work.retry.1s": "delayed retried !"},
    ),
    "job succeeds in its retry": (
        {}, "fail work.retry.1s, wait, ack work", {"work": "acked retried"}
    ),
    "failed job": (
        {}, "fail work.dead",
        {"work": "dead-lettered failed !", "work.dead": "ready failed dead-lettered !"},
    ),
    "consumed failed job": (
        {}, "fail work.dead, ack work.dead",
        {"work": "dead-lettered failed !", "work.dead": "acked failed dead-lettered !"},
    ),
}  # fmt: skip


@pytest.mark.parametrize(("arguments", "actions", "expected"), CASES.values(), ids=CASES)
def test_each_queue_has_its_own_outcome(api, broker, clock, arguments, actions, expected):
    Fanout(broker, clock, arguments).run(actions)
    for queue, text in ({"audit": "ready"} | expected).items():
        [row] = api.get(f"/history?queue={queue}")["messages"]
        assert (queue, summary(row)) == (queue, text)
        path = f"/history?queue={queue}&count=0&outcome="
        assert {each for each in OUTCOMES if api.get(path + each)["matched"]} == {*row["outcomes"]}


def test_without_a_queue_filter_the_outcome_covers_all_queues(api, broker, clock):
    Fanout(broker, clock, {}).run("ack work")
    assert summary(api.get("/history")["messages"][0]) == "ready acked"
    assert summary(api.get("/history/%2F/1")) == "ready acked"


def test_an_unreadable_dead_letter_does_not_affect_the_outcome(broker, clock, as_user):
    ann = as_user("ann")
    broker.set_permissions("ann", "/", read="^(work|audit)$")
    Fanout(broker, clock, TO_DEAD).run("reject work")
    rows = [ann.get(f"/history?queue={name}")["messages"] for name in ("work", "audit", "dead")]
    assert [list(map(summary, each)) for each in rows] == [["rejected"], ["ready"], []]


def test_an_ack_among_the_omitted_steps_of_a_wide_fanout_is_shown(api, broker):
    channel = broker.connect().channel()
    queues = [f"q{number}" for number in range(150)]
    for queue in queues:
        channel.declare_queue(queue)
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    for queue in queues[1:]:
        channel.ack(channel.get(queue).entry.tag)
    rows = [api.get(f"/history?queue={queue}")["messages"][0] for queue in ("q0", "q1", "q149")]
    assert list(map(summary, rows)) == ["ready", "acked", "acked"]
