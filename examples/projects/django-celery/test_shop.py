import pytest

from shop.models import Order


def test_order_gets_an_invoice(client, broker, worker):
    assert client.post("/orders", {"tea": 2}).status_code == 201
    broker.settle()
    assert Order.objects.get().invoice


def test_each_article_gets_an_invoice(client, broker, worker):
    assert client.post("/orders", {"tea": 2, "cups": 6}).status_code == 201
    broker.settle()
    assert Order.objects.exclude(invoice="").count() == 2


@pytest.mark.django_db(transaction=True)
def test_no_task_is_sent_if_the_transaction_fails(client, broker):
    assert client.post("/orders", {"tea": 2, "cups": -1}).status_code == 400
    assert not Order.objects.exists()
    broker.assert_not_published()
