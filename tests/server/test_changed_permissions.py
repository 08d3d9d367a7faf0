"""A change of permissions that does not reach open connections is logged."""

import pytest

from minibroker_client import Connection

REVOCATIONS = {
    "set": lambda broker: broker.set_permissions("ada", write=""),
    "clear": lambda broker: broker.clear_permissions("ada"),
    "topic": lambda broker: broker.set_topic_permissions("ada", "/", "amq.topic", write=""),
}
WARNING = "keep their previous permissions"


@pytest.mark.parametrize("how", REVOCATIONS)
@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_a_revocation_warns_about_open_connections(make_broker, caplog, scheme, how):
    broker = make_broker()
    broker.add_user("ada", password="secret")
    broker.set_permissions("ada")
    url = broker.listen(port=0).url.replace("amqp://", f"{scheme}://ada:secret@")
    with Connection(url, transport_options={"confirm_publish": True}) as connection:
        producer = connection.Producer(connection.channel())
        REVOCATIONS[how](broker)
        assert f"user 'ada' in vhost '/' {WARNING}" in caplog.text
        producer.publish("x", "a", exchange="amq.topic")


def test_unchanged_permissions_and_other_users_cause_no_warning(make_broker, caplog):
    broker = make_broker()
    with broker.connect():
        for user in ("guest", "ada", "bob"):
            broker.add_user(user, password="secret")
            broker.set_permissions(user)
        with broker.connect(user="ada"):
            broker.set_permissions("ada")
            broker.clear_permissions("bob")
    assert WARNING not in caplog.text
