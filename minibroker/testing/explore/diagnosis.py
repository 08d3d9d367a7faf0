"""Names the likely causes of a failed rerun. No check can change the result of `verdict`."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from ...model.message import Message
from ...processes.group import describe_exit
from ..formatting import pluralize, truncated_repr
from ..processes.supervised import ApplicationProcess
from .application import Lost
from .evidence import EARLY_ACK, Cause, Evidence, name_of
from .failures import CRASH_CHILDREN
from .returning import Missing

REORDERED = (
    "The fault has also changed the order of the messages for {!r}: if that is acceptable, do not "
    "assert their order"
)
NO_RECONNECT, NOT_IDEMPOTENT = "no reconnect", "not idempotent"
WAITS_LONGER = "If the application is only waiting for its next attempt, raise rerun_timeout"
IF_NOT_LOST = (
    "If the application reports it, assert that result first, such as the HTTP status. If it "
    "retries in the background, {}. If a job sends stored messages, run that job in a loop until "
    "none is left"
)
BACKGROUND_TASK = (
    ". A test client also raises the error of a background task, which a real client never receives"
)
NOT_RECONNECTED = (
    ". The application had not connected again when the test ended: if it keeps its connection, "
    "check that it reconnects for its next publish"
)


def wait_call(evidence: Evidence) -> str:
    """Return the assertion that waits until the message of a failed publish has been sent."""
    key = evidence.trial.target_message.routing_key
    return f"broker.assert_published(routing_key={key!r}, within=10)"


def _supervised(evidence: Evidence) -> str:
    how = "pass --supervised" if evidence.is_command else "use broker_explore(supervised=True)"
    return f"If a supervisor restarts its process, {how}"


def _counting(evidence: Evidence) -> str:
    advice = (
        ". If the test counts the handler's calls, or scripts a mock for each, "
        "mark it broker_explore(skip=True)"
    )
    return "" if evidence.is_command else advice


# -- consumers that do not recover


def _absences(evidence: Evidence) -> Iterator[Cause]:
    """Yield a cause for each process and each connection that did not recover."""
    end, origin_of = evidence.trial.end, evidence.application.origin_of
    absent = {origin_of(it.channel.connection).process: it.queue for it, _ in end.missing}
    crashed = filter(None, absent) if evidence.point.failure.is_crash else ()
    exited = dict.fromkeys([*end.exited, *crashed])
    for process in exited:
        queue = absent.get(process)
        assert isinstance(process, ApplicationProcess)  # the only `SupervisedProcess`
        yield _exited(evidence, process, evidence.trial.places.of_queue(queue) if queue else "")
    seen: set[object] = set(exited)
    for each in end.missing:
        client = evidence.application.consumer_of(each.consumer.channel.connection)
        if client not in seen:
            seen.add(client)
            yield _no_reconnect(evidence, each)


def _absence(evidence: Evidence) -> Cause | None:
    return next(_absences(evidence), None)


def _exited(evidence: Evidence, process: ApplicationProcess, place: str) -> Cause:
    """Report a process that has exited, or that does not consume again after a crash."""
    failure, site = evidence.point.failure, process._origin.site
    status = process._exit_status
    result = "stopped consuming" if status is None else describe_exit(status)
    supervised = _supervised(evidence)
    name, advice = "exit", f"handle that failure. {supervised}"
    if failure.name == CRASH_CHILDREN:
        advice = f"replace a child process that has died. {supervised}"
    elif failure.is_crash:
        name, advice = "no restart", "check for a lock or PID file that it had no time to remove"
        result = f"did not consume again after SIGKILL{f', and {result}' * (status is not None)}"
    elif failure.disconnects:
        name = NO_RECONNECT
        advice = f"catch a lost connection, also while connecting, and connect again. {supervised}"
    # A publisher that exits is one finding, whichever of its queues had the fault.
    earlier = (it.subject for it in evidence.known if (it.name, it.site) == (name, site))
    place = place or next(earlier, evidence.place)
    return Cause(name, place, f"{process} {result}: {advice}", site=site)


def _no_reconnect(evidence: Evidence, missing: Missing) -> Cause:
    trial, (consumer, error) = evidence.trial, missing
    origin = evidence.application.origin_of(consumer.channel.connection)
    subject = f"the consumer of queue {consumer.queue.name!r}"
    if error is not None:
        text = (
            f"{subject} exited with {truncated_repr(error)}: catch that error, also while "
            f"connecting, and connect and consume again in a loop. {_supervised(evidence)}"
        )
    elif origin in trial.reconnected:
        text = (
            f"{subject} connected again, but did not subscribe: declare its queues and consume on "
            "each new connection"
        )
    else:
        example = "" if origin.process else ", as aio_pika.connect_robust does"
        text = (
            f"{subject} did not connect again: check that it notices a lost connection, and "
            f"connects in a loop{example}. If it waits longer than "
            f"{trial.options.reconnect_timeout:g} s, set reconnect_timeout"
        )
    return Cause(NO_RECONNECT, trial.places.of_queue(consumer.queue), text, site=origin.site)


def _reconnect_loop(evidence: Evidence) -> Cause | None:
    if (message := evidence.looping) is None:
        return None
    traffic = evidence.trial.traffic
    place, times = traffic.repeated[message], pluralize(traffic.repeats[message], "time")
    text = (
        f"the consumer lost its channel {times} while it had {name_of(message)}, and never "
        "finished that message: check the handler's exceptions, such as one for a duplicate or "
        "for a channel of the old connection"
    )
    return evidence.of_consumer("reconnect loop", place, text, message)


def _stalled(evidence: Evidence) -> Cause | None:
    end, usual = evidence.trial.end, evidence.reference.end
    for place, count in evidence.extra_backlog.items():
        if end.consumer_counts[place] and not usual.backlog[place]:
            is_requeued = place in evidence.trial.traffic.requeued.values()
            advice = "its handler does not use a channel or connection from before the fault"
            if evidence.fault == CRASH_CHILDREN:
                advice = "it notices the death of a child process, and replaces that process"
            text = (
                f"the consumer of queue {place!r} is connected, but has not finished "
                f"{pluralize(count, 'message')} since the fault"
                f"{', and keeps requeuing' * is_requeued}: check that {advice}"
            )
            return evidence.of_consumer("stalled consumer", place, text)
    return None


def _leaked_consumer(evidence: Evidence) -> Cause | None:
    expected = evidence.reference.end.consumer_counts
    for place, count in evidence.trial.end.consumer_counts.items():
        if count > expected[place] > 0:
            text = (
                f"queue {place!r} has {count} consumers instead of {expected[place]}: close the "
                "old connection before reconnecting, and consume only once on the new one"
            )
            return evidence.of_consumer("leaked consumer", place, text)
    return None


def _stale_tag(evidence: Evidence) -> Cause | None:
    if not evidence.has_new_error("unknown delivery tag"):
        return None
    text = (
        "the broker closed a channel because of an unknown delivery tag: a tag is valid only once, "
        "and only on its own channel, so discard the pending deliveries when reconnecting"
    )
    return Cause("stale delivery tag", evidence.place, text)


# -- errors that reach the caller


def explain_caller_error(evidence: Evidence) -> Cause:
    """Describe a failure that the application has reported to its caller."""
    is_publish = evidence.point.failure.kind == "publish"
    advice = "publish again" if is_publish else "reconnect and try again"
    if evidence.caller_error is not None and evidence.has_refused_first_connection:
        text = (
            f"the application raised {type(evidence.raised).__name__} when it first connected: "
            "check that callers handle it. If that was its start-up, the outage has not reached "
            "the publish, so start the application in a fixture"
        )
        return Cause("error when connecting", evidence.place, text)
    if evidence.caller_error is not None:
        text = (
            f"the application raised {type(evidence.raised).__name__} to its caller: check that "
            f"callers handle it, or {advice}{BACKGROUND_TASK * evidence.is_from_asgi}"
        )
    else:
        difference = "has other output" if evidence.is_command else "failed on another line"
        text = (
            f"the test {difference} than for a silent loss, but a log line can have that effect: "
            f"check that the application's caller gets an error, or {advice}"
            f"{BACKGROUND_TASK * evidence.is_command}"
        )
    text += NOT_RECONNECTED * evidence.is_disconnected
    return Cause("error in the caller", evidence.place, text)


# -- lost messages


def _transient(lost: Lost, effect: str) -> Cause:
    text = (
        f"{lost.kind} {lost.name!r} did not survive the restart, {effect}: declare it with "
        "durable=True"
    )
    return Cause("transient topology", lost.place, text)


def _not_found(evidence: Evidence) -> Cause | None:
    if (lost := evidence.missing_topology) is None:
        return None
    return _transient(lost, "and a client then received 404 NOT_FOUND for it")


def _restart_losses(evidence: Evidence) -> Iterator[Cause]:
    trial = evidence.trial
    for lost in trial.losses.topology:
        if lost.had_messages:
            yield _transient(lost, "and neither did its messages")
        elif missed := evidence.missed_queues(lost):
            yield _transient(lost, f"so a later message did not reach queue {missed[0]!r}")
    for message, place in trial.losses.messages.items():
        how = "publish it with delivery_mode=2, which many clients call persistent"
        text = f"{name_of(message)} was lost in the restart: {how}"
        site = evidence.application.origin_of(trial.publishes.cases[message].connection).site
        yield Cause("transient message", place, text, message, site=site)


def _needed_restart_loss(evidence: Evidence) -> Cause | None:
    """Report the loss of a message that a client or the test reads in the reference run."""
    needed = evidence.needed_places
    return next((each for each in _restart_losses(evidence) if each.subject in needed), None)


def _any_restart_loss(evidence: Evidence) -> Cause | None:
    return next(_restart_losses(evidence), None)


def _no_confirms(evidence: Evidence) -> Cause | None:
    if not evidence.is_lost_without_confirms:
        return None
    if evidence.event.is_rpc and (evidence.caller_error is not None or evidence.has_timed_out):
        return None
    how = "enable publisher confirms, and publish again unless the broker confirms"
    if evidence.is_celery_task:
        how = "set broker_transport_options = {'confirm_publish': True}"
    text = f"{evidence.name} was lost, and its publisher could not notice that: {how}"
    return Cause("no confirms", evidence.place, text)


def _rejected(evidence: Evidence) -> Cause | None:
    if (death := evidence.rejected) is None:
        return None
    text = (
        f"{name_of(death.message)} was rejected after the fault, and was "
        f"{'dead-lettered' if death.to else 'dropped'}: requeue a message if its handler fails "
        "because of the broker, for example with message.process(requeue=True)"
    )
    place = evidence.trial.places.of_key(death.queue)
    return evidence.of_consumer("rejected", place, text, death.message)


def _temporary_queue(evidence: Evidence) -> Cause | None:
    if (queue := evidence.lost_temporary_queue) is None:
        return None
    text = (
        f"queue {queue.name!r} is exclusive or auto-delete, so it was deleted with its "
        "connection, and a message for it was lost: use a durable queue, or list it in "
        "exclude_queues if it may lose messages"
    )
    if evidence.application.is_for_replies(queue):
        if evidence.duplicates and isinstance(evidence.raised, AssertionError):
            return None  # the repeated request has been answered
        text = (
            f"the reply queue {queue.name!r} was deleted with its connection, and the call "
            "received neither its reply nor an error: fail or repeat the pending calls "
            "when the connection is lost"
        )
    return evidence.of_consumer("temporary queue", evidence.trial.places.of_queue(queue), text)


def _auto_ack(evidence: Evidence) -> Cause | None:
    source = evidence.settled_input
    if evidence.event.auto_ack:
        lost, place = f"{evidence.name} was lost", evidence.place
    elif source is not None and source.auto_ack:
        lost, place = f"a message from queue {source.place!r} was not redelivered", source.place
    else:
        return None
    text = (
        f"{lost}, because auto-ack removes a message when the broker sends it: turn auto-ack off, "
        "and ack after the work"
    )
    return evidence.of_consumer("auto-ack", place, text)


def _ack_before(evidence: Evidence, name: str, place: str) -> Cause:
    how = "ack as the last step of the work, also if a thread or task does that work"
    if evidence.is_celery_task:
        how = "set task_acks_late = True, with task_reject_on_worker_lost, and make it idempotent"
    text = f"{name} was acked before its work was done, so it was not redelivered: {how}"
    return evidence.of_consumer(EARLY_ACK, place, text)


def _discarded_work(evidence: Evidence) -> Cause | None:
    if not evidence.has_discarded_work():
        return None
    return _ack_before(evidence, evidence.name, evidence.place)


def _early_ack(evidence: Evidence) -> Cause | None:
    if evidence.is_due_to_early_ack():
        return _ack_before(evidence, evidence.name, evidence.place)
    if (source := evidence.settled_input) is not None:
        return _ack_before(evidence, f"a message from queue {source.place!r}", source.place)
    return None


def _lost_with_child(evidence: Evidence) -> Cause | None:
    if not evidence.is_lost_with_child or evidence.is_due_to_early_ack():
        return None
    how = "requeue or retry a job whose process has died"
    if evidence.is_celery_task:
        how = "set task_reject_on_worker_lost = True, with task_acks_late"
    text = f"{evidence.name} was settled although its child process had died, and was lost: {how}"
    return evidence.of_consumer("job lost with its process", evidence.place, text)


def _interrupted_job(evidence: Evidence) -> Cause | None:
    if not (evidence.point.failure.interrupts_job and evidence.trial.has_extra_deliveries()):
        return None
    text = (
        f"{evidence.name} was interrupted, and its second attempt did not give the right result: "
        "make each step of the job safe to repeat, and record a job as done only after its work"
    )
    return evidence.of_consumer(NOT_IDEMPOTENT, evidence.place, text)


def _abandoned_publish(evidence: Evidence) -> Cause | None:
    if not evidence.is_unpublished or evidence.retried:
        return None
    if evidence.has_timed_out:
        text = (
            f"the test was still waiting at the deadline, and {evidence.name} had not been "
            f"published again: check that the application retries a failed publish. {WAITS_LONGER}"
        )
        return Cause("hang", evidence.place, text)
    wait = "wait longer" if evidence.is_command else f"first call {wait_call(evidence)}"
    if evidence.point.failure.is_outage:
        text = (
            f"{evidence.name} was not published, and the test saw no error: report the failure to "
            f"the caller, or keep the message and send it later. {IF_NOT_LOST.format(wait)}"
        )
        return Cause("dropped in an outage", evidence.place, text)
    text = (
        f"{evidence.name} was not confirmed, and was not published again: wait for the confirm, "
        "and retry after a nack or a lost connection, or report the failure to the caller. "
        f"{IF_NOT_LOST.format(wait)}"
    )
    return Cause("ignored nack" if evidence.fault == "nack" else "no retry", evidence.place, text)


def _skipped_publish(evidence: Evidence) -> Cause | None:
    if not (evidence.is_unpublished and evidence.retried) or evidence.extra_backlog:
        return None
    source, place = next(iter(evidence.retried.items()))
    text = (
        f"{name_of(source)} was redelivered, but its handler did not repeat the failed publish: "
        f"publish the result again even for a known message, or use an outbox table"
        f"{_counting(evidence)}"
    )
    return evidence.of_consumer("skipped redelivery", place, text, source)


def _redelivered_flag(evidence: Evidence) -> Cause | None:
    trial = evidence.trial
    if not trial.has_withheld_message or evidence.duplicates:
        return None
    if not evidence.passes_without_flag():
        return None
    text = (
        f"{evidence.name} arrived with the redelivered flag, although no handler had seen it, and "
        "the test passes without that flag: do not take it as proof of a duplicate, and do not "
        "assert it in the test"
    )
    return evidence.of_consumer("skipped redelivery", evidence.place, text)


# -- duplicates


def _new_message_id(evidence: Evidence) -> Cause | None:
    first = evidence.trial.target_message
    for copy in evidence.duplicates if evidence.fault == "lose-confirm" else ():
        is_copy = copy in evidence.trial.publishes.duplicates and copy.body == first.body
        if is_copy and copy.properties.message_id != first.properties.message_id:
            text = (
                f"{evidence.name} was published again with a new message_id, so its consumer "
                "could not recognize the copy: create the ID once, before the first attempt"
            )
            return Cause("new message ID", evidence.place, text, copy)
    return None


def _duplicate(evidence: Evidence) -> Cause | None:
    if not (duplicates := evidence.duplicates):
        return None
    own = evidence.trial.target_message
    message: Message = own if own in duplicates else next(iter(duplicates))
    text = (
        f"{name_of(message)} was handled twice: make the handler idempotent, for example by "
        f"storing the IDs of handled messages together with their effects{_counting(evidence)}"
    )
    return evidence.of_consumer(NOT_IDEMPOTENT, duplicates[message], text, message)


def _duplicate_publish(evidence: Evidence) -> Cause | None:
    stored, expected = evidence.trial.publishes.counts(), evidence.reference.publishes.counts()
    is_hidden = not evidence.trial.options.exactly_once and evidence.trial.publishes.duplicates
    if stored[evidence.place] <= expected[evidence.place] or is_hidden:
        return None
    text = (
        f"{evidence.name} was published twice, which a lost confirm makes unavoidable: send the "
        "same body and message_id again, so that consumers can discard the copy"
    )
    return Cause("published twice", evidence.place, text)


# -- other failures


def _left_in_queue(evidence: Evidence) -> Cause | None:
    """Detect a message that is back in its queue after the test has stopped the consumer."""
    left = evidence.extra_backlog.keys() & evidence.reference.traffic.consumer_sites.keys()
    if evidence.has_timed_out or not left:
        return None
    text = (
        "a message was still in its queue when the test ended: reconnect after a lost connection, "
        "and let the test keep the consumer running until the queue is empty"
    )
    return evidence.of_consumer("left in queue", min(left), text)


def _own_requeue(evidence: Evidence) -> Cause | None:
    requeued, usual = evidence.trial.traffic.requeued, evidence.reference.traffic.requeued
    if len(requeued) <= len(usual):
        return None
    message, place = next(reversed(requeued.items()))
    text = (
        f"{name_of(message)} was requeued correctly, so its handler ran twice: make the handler "
        f"idempotent{_counting(evidence)}"
    )
    return evidence.of_consumer(NOT_IDEMPOTENT, place, text, message)


def _unanswered_call(evidence: Evidence) -> Cause | None:
    if not (evidence.event.is_rpc and evidence.has_timed_out):
        return None
    text = (
        "an RPC call kept waiting after its request or its reply was lost: give the call a "
        "timeout, and fail or repeat the pending calls when the connection is lost. If its "
        "timeout is longer than the rerun's, raise rerun_timeout"
    )
    return Cause("unanswered call", evidence.place, text, site=evidence.trial.traffic.caller_site)


def _hang(evidence: Evidence) -> Cause | None:
    stacks = ": the stacks show the call that still waits" * (not evidence.is_command)
    text = f"the test did not finish after the fault{stacks}. {WAITS_LONGER}"
    return Cause("hang", evidence.place, text) if evidence.has_timed_out else None


CHECKS: tuple[Callable[[Evidence], Cause | None], ...] = (
    _not_found,
    _absence,
    _reconnect_loop,
    _no_confirms,
    _needed_restart_loss,
    _unanswered_call,
    _temporary_queue,
    _lost_with_child,
    _rejected,
    _auto_ack,
    _discarded_work,
    _leaked_consumer,
    _stale_tag,
    _stalled,
    _left_in_queue,
    _early_ack,
    _interrupted_job,
    _abandoned_publish,
    _skipped_publish,
    _new_message_id,
    _hang,
    _duplicate,
    _duplicate_publish,
    _own_requeue,
    _redelivered_flag,
    _any_restart_loss,
)
"""The checks for each cause. An earlier cause often produces the symptoms of later ones."""


def diagnose(evidence: Evidence) -> list[Cause]:
    """Return the most likely cause of a problem, followed by the others that the run has shown."""
    text = "the test failed, although no message was lost or repeated at the broker"
    causes = filter(None, (check(evidence) for check in CHECKS))
    first = next(causes, Cause("unknown cause", evidence.place, text))
    reordered = evidence.trial.publishes.reordered(evidence.reference.publishes)
    if reordered and isinstance(evidence.raised, AssertionError):
        first = first._replace(text=f"{first.text}. {REORDERED.format(reordered[0])}")
    distinct: dict[tuple[str, str], Cause] = {}
    for each in [first, *_independent_causes(evidence)]:
        distinct.setdefault((each.name, each.subject), each)
    return list(distinct.values())


def _independent_causes(evidence: Evidence) -> Iterator[Cause]:
    """Yield the causes that the broker has observed directly, and that no other cause explains."""
    if evidence.missing_topology is None:
        yield from _absences(evidence)
    if not evidence.event.is_rpc:  # otherwise the caller may notice the loss
        needed = evidence.needed_places
        losses = [_no_confirms(evidence), _auto_ack(evidence), *_restart_losses(evidence)]
        yield from (each for each in losses if each and each.subject in needed)
