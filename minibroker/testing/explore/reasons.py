"""The reasons why a point is skipped or undecided, and why a test is not explored."""

from __future__ import annotations

# -- skipped points

SIMILAR = "similar to an explored point"
EXCLUDED = "excluded"
CONTROL_TRAFFIC = (
    "excluded, because Celery's control messages and direct replies may be lost by design"
)
IN_FIXTURE = "the event occurs in a fixture or at start-up, and faults apply only during the test"
OUTLIVES_TEST = (
    "the connection outlives the test, and may be the test's own or is spared by an option; to "
    "explore it, set shared_connections=True"
)
NEVER_RECOVERS = (
    "the baseline accepts 'no recovery', so connections that outlive a test are spared; update the "
    "baseline once the application reconnects"
)
STARTS_IN_TEST = (
    "an outage before the publish would prevent the start of the application: start it in a fixture"
)
CANNOT_CRASH = "only a consumer that broker_consumer runs can be crashed, or one of broker_process"
NO_CHILDREN = "on Windows, child processes cannot be killed separately"
MISSED_JOB = (
    "no message was delivered again after the kill, so it may have missed the job: let the job "
    "take longer, such as 0.2 seconds"
)
SURVIVED_CRASH = "the crash could not end the work of {}"
NOT_REACHED = "the event did not occur in the rerun, or the fault did not take effect"
BROKEN_BY_FAULT = "an earlier fault has left state behind that fails the test"

# -- undecided points: each text has a reason and, after a colon, the remedy

BEFORE_REDELIVERY = (
    "the test ended before the redelivery, so it could not notice a duplicate: wait with {}, "
    "advance the clock past a retry delay, or shorten the consumer's reconnect delay"
)
NO_ACK = (
    "the test ended before the consumer's ack, so a lost ack and a crash were not explored: call "
    "settle before the assertions"
)
TOO_EARLY = "the test failed before the application had recovered: wait longer for the outcome"
DELAYED = (
    "the test failed while the application was delaying a message after the fault: advance the "
    "clock past that delay"
)
NOT_RESTARTABLE = (
    "the consumer could not be started again: run it with broker_consumer, as a function that "
    "can be called a second time"
)
NOT_REPRODUCED = "the test failed once, but not again: look for a race in the test or its handlers"

# -- unexplored tests

OWN_FAULTS = "it injects faults of its own"
ALL_SKIPPED = "all of its points were skipped"
NOT_REPEATABLE = (
    "it fails when it runs a second time without a fault, so its fixtures or the application keep "
    "state between runs"
)
