from celery.contrib.testing.worker import start_worker
from django.test import TransactionTestCase
from minibroker.kombu import use
from minibroker.testing import BrokerTestCase

from shop import celery_app
from shop.models import Order


class OrderTest(BrokerTestCase, TransactionTestCase):
    """Uses `TransactionTestCase`, because Django's `TestCase` never commits."""

    def setUp(self) -> None:
        celery_app.conf.broker_url = "minibroker+memory://"
        self.enterContext(use(self.broker))

    def test_each_order_gets_an_invoice(self) -> None:
        assert self.client.post("/orders", {"tea": 2, "cups": 6}).status_code == 201
        with start_worker(celery_app, perform_ping_check=False):
            self.broker.settle()
        assert Order.objects.exclude(invoice="").count() == 2

    def test_no_task_is_sent_if_the_transaction_fails(self) -> None:
        assert self.client.post("/orders", {"tea": 2, "cups": -1}).status_code == 400
        assert not Order.objects.exists()
        self.broker.assert_not_published()
