"""The logic that the corpus's services share: charge for an order, and send an invoice.

Each service takes the name of one bug to plant. Without one, it is the correct twin.
"""

import json
import threading


class Ledger:
    """A database, which survives the crash of a consumer."""

    def __init__(self, bug):
        self.charges = []
        self.is_written_after_ack = bug == "ack before the work"
        self._is_idempotent = bug != "not idempotent"
        self._lock = threading.Lock()

    def charge(self, order):
        """Charge for an order, and return its invoice."""
        with self._lock:
            if not (self._is_idempotent and order["id"] in self.charges):
                self.charges.append(order["id"])
        return {"invoice": order["id"]}

    def charge_json(self, body):
        return json.dumps(self.charge(json.loads(body))).encode()


def delivery_mode(bug):
    return 1 if bug == "transient message" else 2


def is_durable(bug):
    return bug != "transient topology"
