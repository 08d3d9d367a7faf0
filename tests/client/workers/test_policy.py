"""The worker's decisions, as a table."""

import pytest

from minibroker_client.workers.jobs.policy import (
    Action,
    Crashed,
    Failed,
    History,
    Overdue,
    Redelivered,
    Released,
    Rules,
    decide,
)

LIMITED = Rules(max_crashes=3, delivery_limit=20)
DECISIONS = [
    (Redelivered(), History(requeues=500), Rules(), "RUN"),
    (Redelivered(), History(requeues=9), LIMITED, "RUN"),
    (Redelivered(), History(requeues=10), LIMITED, "RENEW"),
    (Redelivered(), History(requeues=10), Rules(delivery_limit=20, is_ordered=True), "RUN"),
    (Redelivered(), History(requeues=10, earlier_deliveries=990), LIMITED, "DEAD_LETTER"),
    (Redelivered(), History(1, 3), Rules(delivery_limit=4, has_dead_letter_exchange=True), "RUN"),
    (Overdue(has_idle_consumer=False, exceeds_max_wait=False), History(), Rules(), "HOLD"),
    (Overdue(has_idle_consumer=True, exceeds_max_wait=False), History(), Rules(), "HAND_BACK"),
    (Overdue(False, True), History(), Rules(), "HAND_BACK"),
    (Overdue(False, True), History(), Rules(has_consumer_timeout=False), "HOLD"),
    (Released(), History(), LIMITED, "HAND_BACK"),
    (Released(), History(), Rules(delivery_limit=0), "RENEW"),
    (Released(), History(), Rules(lowest_delivery_limit=0), "RENEW"),
    (Released(), History(), Rules(lowest_delivery_limit=1), "HAND_BACK"),
    (Released(), History(requeues=1), Rules(lowest_delivery_limit=1), "RENEW"),
    (Crashed(2, was_alone=True), History(), LIMITED, "RUN_ALONE"),
    (Crashed(3, was_alone=False), History(), LIMITED, "RUN_ALONE"),
    (Crashed(3, was_alone=True), History(), LIMITED, "DEAD_LETTER"),
    (Failed(is_permanent=False, is_expected=False), History(2), Rules(retries=2), "RETRY"),
    (Failed(False, False), History(3), Rules(retries=2), "DEAD_LETTER"),
    (Failed(True, False), History(), Rules(retries=2), "DEAD_LETTER"),
    (Failed(False, True), History(), Rules(retries=2), "RETRY"),
    (Failed(True, True), History(has_caller=True), Rules(retries=2), "REPLY_WITH_ERROR"),
]  # fmt: skip


@pytest.mark.parametrize(("event", "history", "rules", "action"), DECISIONS)
def test_event_leads_to_its_action(event, history, rules, action):
    assert decide(event, history, rules) is Action[action]
