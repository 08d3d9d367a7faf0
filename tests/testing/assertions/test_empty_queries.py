"""A query that could never have returned a message fails the test."""

from __future__ import annotations

import re

import pytest

from minibroker.common.advice import UsageWarning

from ..vhosts import new_vhost


def declare(target):
    with target.connect() as connection:
        channel = connection.channel()
        channel.declare_exchange("shop", "topic")
        channel.declare_queue("refunds", durable=True)
        channel.bind_queue("refunds", "shop", "order.*")
        channel.publish("shop", "order.refund", b'{"id": 7}')


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (lambda it: it.dead_letters("refnuds"), "did you mean 'refunds'"),
        (lambda it: it.dead_letters(to="shop"), "'shop' is an exchange"),
        (lambda it: it.published("refunds"), "'refunds' is a queue"),
        (lambda it: it.published("shops"), "did you mean 'shop'"),
        (lambda it: it.published("shop", "order.*"), "is compared literally"),
        (lambda it: it.published(routing_key="refunds"), "with other routing keys"),
    ],
)
@pytest.mark.parametrize("end", ["broker.close", "broker.reset", "vhost.close", "vhost.empty"])
def test_wrong_name_is_reported_once_at_the_end_of_the_test(broker, query, text, end):
    vhost = new_vhost(broker, "shop")
    declare(vhost)
    assert query(vhost) == query(vhost) == []
    owner, method = end.split(".")
    with pytest.raises(AssertionError, match=rf"test_empty_queries.py:\d+: .*{text}") as raised:
        getattr(broker if owner == "broker" else vhost, method)()
    assert len(str(raised.value).splitlines()) == 1


def test_name_that_the_application_may_declare_on_demand_only_warns(broker):
    assert broker.published("refunds") == []
    with pytest.warns(UsageWarning, match="no exchange 'refunds' has existed") as warned:
        broker.close()
    assert [each.filename for each in warned] == [__file__]


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (lambda it: it.dead_letters(b"refunds"), "always a string"),
        (lambda it: it.published(correlation_id=7), "always a string"),
        (lambda it: it.published(routing_key=re.compile(r"order")), "as a predicate"),
        (lambda it: it.published(body={"id": 7}), "content_type='application/json'"),
        (lambda it: it.errors("404"), "always a number"),
    ],
)
def test_wrong_type_is_reported_immediately(broker, query, text):
    declare(broker)
    with pytest.raises(AssertionError, match=text):
        query(broker)


def test_polling_before_the_declarations_causes_no_warning(broker, channel, recwarn):
    assert broker.dead_letters("refunds") == broker.published("shop") == []
    declare(broker)
    assert broker.published(body={"id": 8}) == broker.errors(404) == []
    channel.delete_queue("refunds")
    broker.close()
    assert not [each for each in recwarn if each.category is UsageWarning]
