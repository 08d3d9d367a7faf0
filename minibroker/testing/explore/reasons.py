"""The reasons why a point is skipped, and why a test is not explored."""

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
UNDECIDED = "undecided in its test, because {}"

# -- unexplored tests

OWN_FAULTS = "it injects faults of its own"
ALL_SKIPPED = "all of its points were skipped"
NOT_REPEATABLE = (
    "it fails when it runs a second time without a fault, so its fixtures or the application keep "
    "state between runs"
)
