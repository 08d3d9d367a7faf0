"""A `Worker` with a child process. Without a retry, a job ends with that process."""

from __future__ import annotations

import os

import ledger

from minibroker_client import Worker

worker = Worker(os.environ["AMQP_URL"], processes=1)
worker.handler("orders", retries=0 if ledger.BUG == "no-retry" else 2, backoff=0)(ledger.charge)

if __name__ == "__main__":
    worker.run()
