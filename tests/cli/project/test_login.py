"""A changed default login replaces the earlier one, unless the data is in a volume."""

from __future__ import annotations

from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.container.project.broker import ProjectBroker
from minibroker.node.options import collect
from minibroker.node.startup import prepare

SHOP = {"USER": "shop", "PASS": "first"}


@pytest.fixture
def start(sh, monkeypatch):
    """Return a function that runs `up` without a server, and then opens the data directory."""
    found = []

    def run(supervisor):
        config = collect(supervisor._given, supervisor._container.variables)
        supervisor._prepare_data(config)
        supervisor._project.save()
        found.append(Broker(data=config.data))
        prepare(found[-1], config)
        return 0

    def start(login, options="", volumes=""):
        variables = ", ".join(f"RABBITMQ_DEFAULT_{name}: {it}" for name, it in login.items())
        service = f"image: rabbitmq:4.2, environment: {{{variables}}}, volumes: [{volumes}]"
        Path("compose.yaml").write_text(f"services: {{mq: {{{service}}}}}")
        sh(f"up {options}")
        return found[-1]

    monkeypatch.setattr(ProjectBroker, "run", run)
    return start


def logins(broker):
    candidates = "shop:first", "shop:second", "ann:first", "guest:guest", "bob:own"
    pairs = (each.split(":") for each in candidates)
    return {f"{name}:{it}" for name, it in pairs if broker.users.verify(name, it.encode())}


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (SHOP, SHOP | {"PASS": "second"}, "shop:second"),
        (SHOP, SHOP | {"USER": "ann"}, "ann:first"),
        (SHOP, SHOP | {"VHOST": "eu"}, "shop:first"),
        (SHOP, {}, "guest:guest"),
        ({}, SHOP, "shop:first"),
    ],
)
def test_the_new_login_replaces_the_earlier_one_and_keeps_the_rest(start, before, after, expected):
    with start(before) as broker:
        broker.connect(user=before.get("USER", "guest")).channel().declare_queue(
            "jobs", durable=True
        )
        if not before:  # as the HTTP API does before it adds the first user
            broker.add_user("guest", password="guest")
            broker.set_permissions("guest", "/", configure=".*", write=".*", read=".*")
        broker.add_user("bob", password="own")
    with start(after) as broker:
        assert logins(broker) == {expected, "bob:own"}
        user = broker.users.get(expected.partition(":")[0])
        assert (set(user.permissions), user.tags) == (
            {"/", after.get("VHOST", "/")},
            {"administrator"},
        )
        assert "jobs" in broker.vhosts["/"].queues


def test_an_unchanged_login_does_not_undo_a_new_password(start):
    with start(SHOP) as broker:
        broker.change_password("shop", "second")
    with start(SHOP) as broker:
        assert logins(broker) == {"shop:second"}


@pytest.mark.parametrize(
    ("before", "options"), [({}, ""), (SHOP, "--user bob:own"), (SHOP, "--keep-login")]
)
def test_no_guest_is_added_beside_the_users_of_the_option(start, before, options):
    start(before, "--user bob:own").close()
    with start({"VHOST": "eu"}, options) as broker:
        assert logins(broker) == {"bob:own"}


@pytest.mark.parametrize(("options", "volumes"), [("", "d:/var/lib/rabbitmq"), ("--data mine", "")])
def test_a_volume_and_a_directory_of_the_user_keep_their_login(start, options, volumes):
    start(SHOP, options, volumes).close()
    with start(SHOP | {"PASS": "second"}, options, volumes) as broker:
        assert logins(broker) == {"shop:first"}


@pytest.mark.integration
def test_a_toml_file_adds_to_the_configuration_of_the_compose_file(sh):
    service = "{image: 'rabbitmq:4.2', volumes: ['./mq.conf:/etc/rabbitmq/rabbitmq.conf']}"
    sh.write(
        {
            "shop/compose.yaml": f"services: {{mq: {service}}}",
            "shop/mq.conf": "default_user = ann\nmanagement.path_prefix = /a",
            "shop/own.toml": "management-prefix = '/b'",
        }
    )
    assert sh.up("--config own.toml")["management"].endswith("/b")
    assert [each.split()[0] for each in sh("users").splitlines()[1:]] == ["ann"]
