"""A consumer that runs as a process. It appends each new order to the file `ledger`.

Its arguments select mistakes and features:

- `early-ack`, `memory`: It acks before the work, or deduplicates in memory.
- `mark`: It records an order as seen before the work, and skips it the second time.
- `spawn`: It starts a child process for each job, and ignores its failure.
- `slow`: A job takes time. That is implied by the arguments that need it.
- `helper`: It has a child process that does no jobs.
- `exit`: It exits with status 3 when it loses its connection.
- `lock`: It does not start if its lock file exists.
- `pool`, `requeue`: A child process does the work. Without `requeue`, a failed job is acked.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pika

JOB_SECONDS = 0.3
COMMAND = [sys.executable, "-Wignore", __file__]
FLAGS = set(sys.argv[1:])
seen = set()
children = []


def charged(directory="."):
    ledger = Path(directory, "ledger")
    return ledger.read_text().split() if ledger.exists() else []


def work(order):
    if "spawn" in FLAGS:
        return not subprocess.call(
            [sys.executable, "-S", "-c", f"import time; time.sleep({JOB_SECONDS})"]
        )
    if "mark" in FLAGS:
        if Path(order).exists():
            return False
        Path(order).touch()
    if "pool" not in FLAGS:
        time.sleep(JOB_SECONDS * bool(FLAGS & {"early-ack", "mark", "slow"}))
        return True
    with suppress(OSError):
        children[-1].stdin.write(order.encode() + b"\n")
        if children[-1].stdout.readline():
            return True
    start_child()
    return False


def start_child():
    program = f"import time\nwhile input(): time.sleep({JOB_SECONDS}); print(flush=True)"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    children.append(subprocess.Popen([sys.executable, "-S", "-c", program], **pipes))


def on_message(channel, method, _, body):
    order = body.decode()
    if "early-ack" in FLAGS:
        channel.basic_ack(method.delivery_tag)
    is_done = work(order)
    if not is_done and "requeue" in FLAGS:
        channel.basic_nack(method.delivery_tag)
        return
    if is_done and order not in (seen if "memory" in FLAGS else charged()):
        seen.add(order)
        with Path("ledger").open("a") as file:
            file.write(f"{order}\n")
    if "early-ack" not in FLAGS:
        channel.basic_ack(method.delivery_tag)


def serve():
    with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.basic_consume("orders", on_message)
        sys.stdout.write("consuming\n")
        channel.start_consuming()


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if FLAGS & {"pool", "helper"}:
        start_child()
    if "lock" in FLAGS:
        Path("lock").touch(exist_ok=False)
    try:
        while True:
            with suppress(pika.exceptions.AMQPError):
                serve()
            if "exit" in FLAGS:
                sys.stdout.write("the connection is lost\n")
                sys.exit(3)
            time.sleep(0.02)
    finally:
        Path("lock").unlink(missing_ok=True)
        sys.stdout.write("stopped\n")


if __name__ == "__main__":
    main()
