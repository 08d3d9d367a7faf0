"""The broker logs a declaration that is safe here, but loses messages on the emulated RabbitMQ."""

import pytest

from minibroker import Broker


@pytest.mark.parametrize(
    ("profile", "limit", "warnings"),
    [("rabbitmq-3.13", -1, 1), ("rabbitmq-3.13", 0, 0), ("rabbitmq-4.2", -1, 0)],
)
def test_a_negative_delivery_limit_is_logged_for_rabbitmq_3(caplog, profile, limit, warnings):
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": limit}
    with Broker(profile=profile) as broker, broker.connect() as connection:
        for _ in range(2):
            connection.channel().declare_queue("jobs", durable=True, arguments=arguments)
    assert caplog.text.count("negative x-delivery-limit") == warnings
