"""Explains why a test failed with a fault: the message's history, the likely cause and its fix."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from ...model.message import Message
from ...model.naming import describe_exchange, describe_queues
from ..consumers.errors import comes_from_client
from ..formatting import truncated_repr
from ..watching.messages import MessageView
from .deliveries import Input
from .trial import Trial

COUNTING = "If the test counts the handler's calls, or scripts a mock for each, use skip=True"
REORDERED = (
    "The fault has also changed the order of the messages for {!r}: if that is acceptable, do not "
    "assert their order"
)
MAX_STEPS = 14
"""Maximum number of steps of a message in a report."""
NO_RECONNECT, DUPLICATE, CALLER_ERROR = "no reconnect", "not idempotent", "error in the caller"


class Cause(NamedTuple):
    """A kind of bug, as one run has shown it."""

    name: str
    subject: str
    """The queue or exchange concerned. Causes with the same name and subject are one finding."""
    text: str
    message: Message | None = None
    """The message whose history shows the bug, if it is not that of the fault."""


@dataclass(slots=True)
class Evidence:
    """A failed run."""

    trial: Trial
    baseline: Trial
    raised: BaseException | None
    """The exception that ended the test function, if any."""
    known: Collection[str]
    """The names of the causes that earlier runs of the test have shown."""

    @property
    def fault(self) -> str:
        """The name of the injected failure."""
        assert self.trial.point is not None
        return self.trial.point.failure.name

    @property
    def place(self) -> str:
        """The place of the injected failure."""
        assert self.trial.point is not None
        return self.trial.point.place

    @property
    def name(self) -> str:
        """A short description of the fault's message."""
        return name_of(self.trial.target_message)

    @property
    def is_unpublished(self) -> bool:
        """Whether the fault discarded a publish, and the application did not repeat it."""
        stored, expected = self.trial.publishes.counts(), self.baseline.publishes.counts()
        return self.fault in {"lose-publish", "nack"} and stored[self.place] < expected[self.place]

    @property
    def settled_input(self) -> Input | None:
        """The input of a consumer whose results are missing, if it is settled before them."""
        stored, expected = self.trial.publishes.counts(), self.baseline.publishes.counts()
        inputs = self.baseline.deliveries.settled_inputs
        return next((inputs[place] for place in inputs if stored[place] < expected[place]), None)


def name_of(message: Message) -> str:
    """Return a short description of a message, by which a developer can recognize it."""
    headers = message.headers
    if "task" in headers and "argsrepr" in headers:
        return f"the task {headers['task']!s}{headers['argsrepr']!s:.60}"
    return f"the message {truncated_repr(MessageView(message).body, 60)}"


def _transient_topology(evidence: Evidence) -> Cause | None:
    if not (lost := evidence.trial.losses.topology):
        return None
    text = (
        f"{' and '.join(lost)} did not survive the restart, and neither did the messages and "
        "bindings that depend on that: declare queues and exchanges with durable=True"
    )
    return Cause("transient topology", lost[0], text)


def _transient_message(evidence: Evidence) -> Cause | None:
    for message, queue in evidence.trial.losses.messages.items():
        text = f"{name_of(message)} was lost in the restart: publish it with delivery_mode=2"
        return Cause("transient message", queue, text, message)
    return None


def _no_reconnect(evidence: Evidence) -> Cause | None:
    recovery = evidence.trial.recovery
    if recovery is None or not recovery.missing:
        return None
    consumer = f"the consumer of queue {recovery.missing[0]!r}"
    if recovery.exit_errors:
        text = (
            f"{consumer} exited with {truncated_repr(recovery.exit_errors[0])}: catch that error, "
            "and connect and consume again in a loop. If a supervisor restarts its process, pass "
            "supervised=True to the broker_explore marker"
        )
    else:
        text = (
            f"{consumer} did not reconnect: connect and consume again in a loop, or use a client "
            "that does, such as aio_pika.connect_robust. If it waits longer than "
            f"{evidence.trial.options.reconnect_timeout:g} s, pass reconnect_timeout to the "
            "broker_explore marker"
        )
    return Cause(NO_RECONNECT, recovery.missing[0], text)


def _leaked_consumer(evidence: Evidence) -> Cause | None:
    expected = evidence.baseline.end.consumer_counts
    for place, count in evidence.trial.end.consumer_counts.items():
        if count > expected[place] > 0:
            text = (
                f"queue {place!r} has {count} consumers instead of {expected[place]}: close the "
                "old connection before reconnecting, and consume only once on the new one"
            )
            return Cause("leaked consumer", place, text)
    return None


def _stale_tag(evidence: Evidence) -> Cause | None:
    if not evidence.trial.end.has_unknown_tag or evidence.baseline.end.has_unknown_tag:
        return None
    text = (
        "the broker closed a channel because of an unknown delivery tag: a tag is valid only once, "
        "and only on its own channel, so discard the pending deliveries when reconnecting"
    )
    return Cause("stale delivery tag", evidence.place, text)


def _no_confirms(evidence: Evidence) -> Cause | None:
    event = evidence.trial.target_event
    if not evidence.is_unpublished or event is None or event.has_confirms or event.in_transaction:
        return None
    how = "enable publisher confirms, and publish again unless the broker confirms"
    if "task" in evidence.trial.target_message.headers:
        how = "set broker_transport_options = {'confirm_publish': True}"
    text = f"{evidence.name} was lost, and its publisher could not notice that: {how}"
    return Cause("no confirms", evidence.place, text)


def _caller_error(evidence: Evidence) -> Cause | None:
    raised = evidence.raised
    if raised is None or isinstance(raised, TimeoutError) or not comes_from_client(raised):
        return None
    text = (
        "the client's error reached the caller, so this is not a silent loss: reconnect and "
        "publish again. If callers are meant to handle the error, pass allow_publish_errors=True "
        "to the broker_explore marker"
    )
    return Cause(CALLER_ERROR, evidence.place, text)


def _rejected(evidence: Evidence) -> Cause | None:
    rejected = evidence.trial.end.rejected
    if len(rejected) <= len(evidence.baseline.end.rejected):
        return None
    death = rejected[-1]
    if death.message in evidence.trial.deliveries.repeated:
        return None  # the handler has failed on the duplicate, not because of the broker
    text = (
        f"{name_of(death.message)} was rejected after the fault, and was "
        f"{'dead-lettered' if death.to else 'dropped'}: requeue a message if its handler fails "
        "because of the broker, for example with message.process(requeue=True)"
    )
    return Cause("rejected", death.queue, text, death.message)


def _ignored_nack(evidence: Evidence) -> Cause | None:
    is_retried = evidence.trial.deliveries.repeated  # through the redelivery of its input
    if not evidence.is_unpublished or is_retried:
        return None
    text = (
        f"{evidence.name} was not confirmed, and was not published again: wait for the confirm, "
        "and retry after a nack or a lost connection. A consumer must ack its input only after "
        "that. If the application reports the failure to its caller, for example as HTTP 503, "
        "test that separately and list the publish faults in exclude_faults"
    )
    return Cause("ignored nack" if evidence.fault == "nack" else "no retry", evidence.place, text)


def _auto_ack(evidence: Evidence) -> Cause | None:
    event, source = evidence.trial.target_event, evidence.settled_input
    if event is not None and event.auto_ack:
        lost, place = f"{evidence.name} was lost", evidence.place
    elif source is not None and source.auto_ack:
        lost, place = f"a message from queue {source.place!r} was not redelivered", source.place
    else:
        return None
    text = (
        f"{lost}, because auto-ack removes a message when the broker sends it: turn auto-ack off, "
        "and ack after the work"
    )
    return Cause("auto-ack", place, text)


def _early_ack(evidence: Evidence) -> Cause | None:
    # A crash also redelivers the other messages that the consumer was working on.
    may_be_duplicate = evidence.trial.deliveries.repeated and DUPLICATE in evidence.known
    if evidence.fault == "crash-after-ack" and not may_be_duplicate:
        name, place = evidence.name, evidence.place
    elif (source := evidence.settled_input) is not None:
        name, place = f"a message from queue {source.place!r}", source.place
    else:
        return None
    text = (
        f"{name} was acked before its work was done, so it was not redelivered: ack as the last "
        "step of the handler"
    )
    return Cause("ack before the work", place, text)


def _temporary_queue(evidence: Evidence) -> Cause | None:
    for queue in evidence.trial.temporary_queues:
        if queue.deleted and not evidence.trial.options.excludes_queue(queue.name):
            text = (
                f"queue {queue.name!r} is exclusive or auto-delete, so it was deleted with its "
                "messages: use a durable queue, or list it in exclude_queues if it may lose them"
            )
            return Cause("temporary queue", evidence.place, text)
    return None


def _new_message_id(evidence: Evidence) -> Cause | None:
    first = evidence.trial.target_message
    for copy in evidence.trial.deliveries.repeated if evidence.fault == "lose-confirm" else ():
        is_copy = copy in evidence.trial.publishes.duplicates and copy.body == first.body
        if is_copy and copy.properties.message_id != first.properties.message_id:
            text = (
                f"{evidence.name} was published again with a new message_id, so its consumer "
                "could not recognize the copy: create the ID once, before the first attempt"
            )
            return Cause("new message ID", evidence.place, text, copy)
    return None


def _skipped_redelivery(evidence: Evidence) -> Cause | None:
    trial = evidence.trial
    if trial.deliveries.has_withheld_message and not trial.deliveries.repeated:
        text = (
            f"{evidence.name} arrived with the redelivered flag, although no handler had seen it: "
            "do not take that flag as proof of a duplicate"
        )
        return Cause("skipped redelivery", evidence.place, text)
    if not (evidence.is_unpublished and trial.deliveries.repeated):
        return None
    source, queue = next(iter(trial.deliveries.repeated.items()))
    text = (
        f"{name_of(source)} was redelivered, but its handler did not repeat the failed publish: "
        f"publish the result again even for a known message, or use an outbox table. {COUNTING}"
    )
    return Cause("skipped redelivery", queue, text, source)


def _duplicate(evidence: Evidence) -> Cause | None:
    trial = evidence.trial
    if not trial.deliveries.repeated:
        return None
    own = trial.target_message
    message = own if own in trial.deliveries.repeated else next(iter(trial.deliveries.repeated))
    text = (
        f"{name_of(message)} was handled twice: make the handler idempotent, for example by "
        f"storing the IDs of handled messages together with their effects. {COUNTING}"
    )
    return Cause(DUPLICATE, trial.deliveries.repeated[message], text, message)


def _duplicate_publish(evidence: Evidence) -> Cause | None:
    stored, expected = evidence.trial.publishes.counts(), evidence.baseline.publishes.counts()
    if stored[evidence.place] <= expected[evidence.place]:
        return None
    text = (
        f"{evidence.name} was published twice, which a lost confirm makes unavoidable: send the "
        "same body and message_id again, so that consumers can discard the copy"
    )
    return Cause("published twice", evidence.place, text)


CHECKS: tuple[Callable[[Evidence], Cause | None], ...] = (
    _transient_topology,
    _transient_message,
    _no_reconnect,
    _no_confirms,
    _caller_error,
    _rejected,
    _auto_ack,
    _early_ack,
    _leaked_consumer,
    _ignored_nack,
    _temporary_queue,
    _new_message_id,
    _stale_tag,
    _skipped_redelivery,
    _duplicate,
    _duplicate_publish,
)
"""The checks for each cause. An earlier cause often produces the symptoms of later ones."""


def diagnose(evidence: Evidence) -> Cause:
    """Return the most likely cause of a failed run."""
    text = "no message was lost or repeated at the broker: check how the application reconnects"
    causes = filter(None, (check(evidence) for check in CHECKS))
    cause = next(causes, Cause("unknown cause", evidence.place, text))
    for place in evidence.trial.publishes.reordered(evidence.baseline.publishes):
        return cause._replace(text=f"{cause.text}. {REORDERED.format(place)}")
    return cause


def describe_fault(trial: Trial) -> str:
    """Return one sentence about the injected failure."""
    case = trial.target
    assert case is not None
    assert trial.point is not None
    place = describe_queues(case.queues) or describe_exchange(case.exchange)
    return trial.point.failure.text.format(message=name_of(trial.target_message), place=place)


def history_of(trial: Trial, message: Message) -> list[str]:
    """Return the steps of a message, one line each, or only those around the fault."""
    assert trial.application is not None
    broker = trial.application.broker
    with broker._model.lock:
        trail = broker.recorder.find_trail(message)
        steps = [] if trail is None else [step.text for step in trail.root.all_steps()]
    if len(steps) > MAX_STEPS:
        at_fault = next((n for n, text in enumerate(steps) if text.startswith("fault ")), 0)
        start = min(max(at_fault - MAX_STEPS // 2, 0), len(steps) - MAX_STEPS)
        before, after = ["..."] * (start > 0), ["..."] * (start + MAX_STEPS < len(steps))
        return [*before, *steps[start : start + MAX_STEPS], *after]
    return steps
