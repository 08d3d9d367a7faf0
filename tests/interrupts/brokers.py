"""A broker with two queues for each trial of a sweep, and what the trial observes there."""

import shutil
from contextlib import ExitStack

from minibroker import Broker, Properties

from ..support.invariants import check_invariants

JSON = Properties(content_type="application/json", content_encoding="utf-8", delivery_mode=2)
TO_B = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "b"}
STORES = {"memory": 3, "file": 3, "paged": 512}
"""The number of messages in queue a, by kind of store. One more makes the queue page out."""


def fill(broker, size):
    """Declare a fanout exchange and the queues a and b, and store `size` messages in a."""
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_exchange("all", "fanout", durable=True)
        channel.declare_queue("a", durable=True, arguments=TO_B | {"x-max-length": size + 2})
        channel.declare_queue("b", durable=True)
        for queue in "ab":
            channel.bind_queue(queue, "all")
        for number in range(size):
            channel.publish("", "a", b"%d" % number, JSON)
    broker.sync()


def counts(broker):
    """Return each queue's ready messages, unacked messages and consumers."""
    assert not broker._lock._is_owned(), "the lock has leaked"
    check_invariants(broker)
    with broker._lock:
        return [
            (name, each.message_count, each.unacked, len(each.consumers))
            for name, each in sorted(broker.vhosts["/"].queues.items())
        ]


def contents(broker):
    """Return the bodies in each queue, with the middle of a long queue as a hash."""
    found = {}
    with broker.connect() as connection:
        channel = connection.channel()
        for queue in sorted(broker.vhosts["/"].queues):
            bodies = [each.entry.message.body for each in iter(lambda: channel.get(queue), None)]  # noqa: B023 -- called at once
            is_short = len(bodies) < 10
            found[queue] = bodies if is_short else (len(bodies), hash(tuple(bodies)))
    return found


def outcome(call):
    """Return the result of a call if it is a plain value, or the name of its exception."""
    try:
        result = call()
    except Exception as error:  # noqa: BLE001 -- compared with that of an undisturbed program
        return type(error).__name__
    return result if isinstance(result, int | bytes | list) else None


def trial_on(store, directory, program):
    """Return a trial for `sweep`.

    `program` receives a broker and an `ExitStack`, and returns the call to interrupt, which is then
    repeated. It can instead return that call and another one to continue with.
    """
    data = None if store == "memory" else directory / "queues"

    def trial(run):
        shutil.rmtree(directory / "queues", ignore_errors=True)
        with Broker(data=data) as broker:
            fill(broker, STORES[store])
            with ExitStack() as stack:
                calls = program(broker, stack)
                call, then = calls if isinstance(calls, tuple) else (calls, calls)
                run(call)
                assert not broker._lock._is_owned(), "the lock has leaked"
                observed = [outcome(then), counts(broker)]
            observed += [len(broker.connections()), contents(broker)]
        if data is not None:
            with Broker(data=data) as broker:
                observed.append(contents(broker))
        return observed

    return trial


def cases(calls, paged=()):
    """Return the pairs of a call's name and a store. Only the calls in `paged` use that store."""
    pairs = [(name, store) for name in calls for store in ("memory", "file")]
    return pairs + [(name, "paged") for name in paged]
