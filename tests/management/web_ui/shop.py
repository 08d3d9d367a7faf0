"""A broker under a realistic load, for screenshots of the web UI.

The shop has 40 queues, pika services, a Celery worker, a retry loop, a stream, an alternate
exchange and unroutable messages. Its first ten minutes run in a few seconds, to fill the charts.
"""

from __future__ import annotations

import json
import math
import random
import subprocess
import sys
import threading
import urllib.request
from collections import deque
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

import pika

from minibroker import Broker
from minibroker.clock import SystemClock
from minibroker.management import rates

from . import shop_tasks

REGIONS = ("eu", "us", "uk", "apac")
EXCHANGES = {
    "orders": ("topic", {}),
    "payments": ("direct", {}),
    "payments.retry": ("fanout", {}),
    "notifications": ("direct", {"alternate-exchange": "unrouted"}),
    "unrouted": ("fanout", {}),
    "catalog": ("topic", {}),
}
QUORUM = {"x-queue-type": "quorum"}
CHARGE = {**QUORUM, "x-dead-letter-exchange": "payments.retry"}
RETRY = {"x-message-ttl": 5000, "x-dead-letter-exchange": "payments"}
# Each queue's exchange, binding key, arguments and consuming service.
QUEUES = {
    "audit.log": ("orders", "order.*.paid", {"x-queue-type": "stream"}, None),
    "billing.invoices": ("orders", "order.*.paid", QUORUM, "billing"),
    "billing.refunds": ("orders", "order.*.refunded", QUORUM, "billing"),
    "search.index": ("orders", "order.*.created", {"x-max-length": 10_000}, "search"),
    "payments.charge": ("payments", "charge", CHARGE, "payments"),
    "payments.retry.5s": ("payments.retry", "", RETRY, None),
    "payments.parked": ("payments", "parked", {}, None),
    "notify.email": ("notifications", "email", {"x-max-priority": 5}, "notifier"),
    "notify.push": ("notifications", "push", {"x-message-ttl": 60_000}, "notifier"),
    "notify.unrouted": ("unrouted", "", {"x-max-length": 100}, None),
    "celery.failed": (None, "", {}, None),
    **{f"shipping.{it}": ("orders", f"order.{it}.paid", {}, "warehouse") for it in REGIONS},
    **{
        f"warehouse.{region}.{topic}": ("catalog", f"{topic}.{region}.#", {}, "warehouse")
        for region in REGIONS
        for topic in ("stock", "prices", "returns", "suppliers", "labels", "purchase_orders")
    },
}
PREFETCH = 20
MAX_ATTEMPTS = 3
TICK = 0.5
"""Seconds between two batches of messages, once the clock has caught up."""


class LateClock(SystemClock):
    """A clock that runs `behind` milliseconds late."""

    def __init__(self, behind):
        super().__init__()
        self.behind = behind

    def now(self):
        return super().now() - self.behind

    wall = now


class Shop:
    """The publishers and consumers. One thread at a time may use them."""

    def __init__(self, url, clock, stack):
        self._clock = clock
        self._random = random.Random(7)
        self._order = 48_000
        self._unindexed = deque()
        self._due_orders = self._due_acks = 0.0
        self._channels = {}
        services = ["storefront", *dict.fromkeys(it[3] for it in QUEUES.values() if it[3])]
        for name in services:
            parameters = pika.URLParameters(url)
            parameters.client_properties = {"connection_name": name}
            connection = stack.enter_context(pika.BlockingConnection(parameters))
            self._channels[name] = connection.channel()
            self._channels[name].basic_qos(prefetch_count=PREFETCH)
        self._declare()
        self._channels["storefront"].confirm_delivery()
        options = {"client_properties": {"connection_name": "storefront-tasks"}}
        self._celery = shop_tasks.app.connection_for_write(url, transport_options=options)
        stack.enter_context(self._celery)

    def _declare(self):
        channel = self._channels["storefront"]
        for name, (kind, arguments) in EXCHANGES.items():
            channel.exchange_declare(name, kind, durable=True, arguments=arguments)
        handlers = {"payments": self._charge, "search": self._index}
        for number, (name, (exchange, key, arguments, service)) in enumerate(QUEUES.items()):
            channel.queue_declare(name, durable=True, arguments=arguments)
            if exchange:
                channel.queue_bind(name, exchange, key)
            if service:
                handler, tag = handlers.get(service, self._ack), f"{service}-{number}"
                self._channels[service].basic_consume(name, handler, consumer_tag=tag)

    def _ack(self, channel, method, properties, body):
        channel.basic_ack(method.delivery_tag)

    def _index(self, channel, method, properties, body):
        self._unindexed.append(method.delivery_tag)

    def _charge(self, channel, method, properties, body):
        """Reject some charges once, and park the charges that fail on every attempt."""
        order = json.loads(body)["order"]
        attempt = 1 + properties.headers.get("x-death", [{"count": 0}])[0]["count"]
        if order % 29 == 0 and attempt == MAX_ATTEMPTS:
            channel.basic_publish("payments", "parked", body, properties)
        elif order % 29 == 0 or (order % 4 == 0 and attempt == 1):
            channel.basic_reject(method.delivery_tag, requeue=False)
            return
        channel.basic_ack(method.delivery_tag)

    def _publish(self, exchange, key, **fields):
        properties = pika.BasicProperties(
            content_type="application/json",
            delivery_mode=2,
            app_id="storefront",
            message_id=f"{self._random.getrandbits(48):012x}",
            correlation_id=f"order-{self._order}",
            headers={"tenant": "tea-shop", "schema_version": 2},
        )
        body = json.dumps({"order": self._order, **fields}).encode()
        self._channels["storefront"].basic_publish(exchange, key, body, properties)

    def _place_order(self):
        self._order += 1
        pick = self._random.choice
        region, total = pick(REGIONS), self._random.randrange(900, 24_000) / 100
        email = f"{pick(['ada', 'grace', 'alan', 'edsger', 'barbara'])}@example.com"
        lines = [{"sku": pick(["sencha-100g", "assam-250g", "teapot"]), "quantity": pick([1, 2])}]
        self._publish("orders", f"order.{region}.created", customer=email, lines=lines)
        self._publish("payments", "charge", amount=total, currency="EUR", card="visa-4242")
        # The second key lacks the region, so it matches no binding.
        key = f"order.{region}.paid" if self._order % 7 else "order.paid"
        self._publish("orders", key, total=total, invoice=f"INV-{self._order - 40_000}")
        self._publish("notifications", pick(["email"] * 5 + ["push"] * 4 + ["sms"]), to=email)
        if self._order % 2:
            tasks = [shop_tasks.send_receipt, shop_tasks.render_invoice]
            # The worker waits for retries in real time, so earlier ones would arrive in one burst.
            tasks += [] if self._clock.behind > 2 * rates.INTERVAL else [shop_tasks.sync_crm]
            pick(tasks).apply_async([self._order], {"email": email}, connection=self._celery)

    def run_for(self, seconds):
        """Publish and consume the traffic of that many seconds at once."""
        now = self._clock.now()
        demand = 1.2 + 0.4 * math.sin(now / 45_000) + 0.2 * math.sin(now / 13_000)
        orders, self._due_orders = divmod(self._due_orders + demand * seconds, 1)
        for _ in range(int(orders)):
            self._place_order()
        # The search service is slower than the peaks, so its queue grows and shrinks.
        acks, self._due_acks = divmod(self._due_acks + 1.3 * seconds, 1)
        for _ in range(min(len(self._unindexed), int(acks))):
            self._channels["search"].basic_ack(self._unindexed.popleft())
        for channel in self._channels.values():
            channel.basic_qos(prefetch_count=PREFETCH)  # a round trip, to receive the deliveries
            channel.connection.process_data_events(0)


def _administer(broker):
    broker.add_vhost("staging")
    for name, tag in {"guest": "administrator", "grafana": "monitoring"}.items():
        broker.add_user(name, tag, password=name)
    broker.set_permissions("guest", "/")
    broker.set_permissions("guest", "staging")
    broker.set_permissions("grafana", "/", configure="", write="", read=r"^audit\.")
    limits = {"max-length": 50_000, "overflow": "reject-publish"}
    broker.set_policy("shipping-limits", r"^shipping\.", limits, apply_to="queues")


@contextmanager
def _celery_worker(url):
    command = [sys.executable, "-m", "celery", "-A", shop_tasks.__name__, "-b", url, "worker"]
    command += ["--pool=solo", "--loglevel=INFO", "--hostname=worker@shop"]
    command += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, cwd=Path(__file__).parents[3], **output) as worker:
        reader = threading.Thread(target=deque, args=(worker.stdout, 0))
        try:
            if not any("ready." in line for line in worker.stdout):
                raise RuntimeError("the Celery worker did not start")
            reader.start()
            yield
        finally:
            worker.kill()
            if reader.is_alive():
                reader.join()


def get(url, path):
    """Return the response to a GET request to the shop's HTTP API."""
    headers = {"authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}  # guest:guest
    request = urllib.request.Request(f"{url}/api/{path}", headers=headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


@contextmanager
def running_shop(minutes=10):
    """Run the shop, and yield the URL of its web UI after that many minutes of traffic."""
    clock, stopped = LateClock(minutes * 60_000), threading.Event()
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(rates, "now", clock.now))
        broker = stack.enter_context(Broker(clock=clock, history=10_000))
        _administer(broker)
        server = stack.enter_context(broker.listen(management=0))
        url = server.management_url
        shop = Shop(server.url, clock, stack)
        stack.enter_context(_celery_worker(server.url))
        while clock.behind:
            shop.run_for(rates.INTERVAL / 1000)
            clock.behind -= rates.INTERVAL
            broker._run_due(clock.now())
            get(url, "overview?lengths_age=5&lengths_incr=5")  # makes the broker take a sample
            if clock.behind <= 2 * rates.INTERVAL:  # a rate requires an earlier request
                for path in ("queues", "exchanges", "connections", "channels"):
                    get(url, path)

        def keep_running():
            while not stopped.wait(TICK):
                shop.run_for(TICK)

        thread = threading.Thread(target=keep_running)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stopped.set)
        yield url
