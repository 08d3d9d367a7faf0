"""Every verb of RabbitMQ 3.10's `rabbitmqadmin` and of its stand-in, on RabbitMQ and MiniBroker."""

from __future__ import annotations

import json
import subprocess
from typing import TYPE_CHECKING, Any

import pika
import pytest

from ...container.rabbitmq_tools.conftest import run_admin
from ...support.installed import require_command
from .conftest import wait_for_api

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from .conftest import ManagedServer


def run_original(*words: str) -> tuple[int, str, str]:
    command = [require_command("rabbitmqadmin"), *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout, done.stderr


@pytest.fixture(params=[run_original, run_admin], ids=["original", "stand-in"])
def admin(managed: ManagedServer, request: pytest.FixtureRequest) -> Callable[..., str]:
    """Return a function that runs `rabbitmqadmin`, checks its status and returns its output."""
    port = managed.url.rpartition(":")[2]

    def call(*words: str, fails: bool = False) -> str:
        status, out, err = request.param("--host", "127.0.0.1", "--port", port, *words)
        assert bool(status) is fails, out + err
        return out + err

    return call


def listed(admin: Callable[..., str], *words: str) -> Any:
    return json.loads(admin("--format", "raw_json", "list", *words))


@pytest.fixture
def vhost_options(managed: ManagedServer) -> Iterator[tuple[str, str]]:
    """Create a virtual host and yield the options that select it."""
    managed.api("PUT", "/vhosts/adm", {})
    yield "-V", "adm"
    managed.api("DELETE", "/vhosts/adm")


def test_it_declares_and_deletes_virtual_hosts_and_users(admin: Callable[..., str]) -> None:
    admin("declare", "vhost", "name=own")
    admin("declare", "user", "name=ann", "password=secret", "tags=management")
    admin("declare", "permission", "vhost=own", "user=ann", "configure=.*", "write=.*", "read=.*")
    assert "own" in [each["name"] for each in listed(admin, "vhosts")]
    assert "ann" in [each["name"] for each in listed(admin, "users")]
    permissions = listed(admin, "permissions")
    assert ("ann", "own") in [(each["user"], each["vhost"]) for each in permissions]
    admin("delete", "permission", "vhost=own", "user=ann")
    admin("delete", "user", "name=ann")
    admin("delete", "vhost", "name=own")
    assert len(listed(admin, "nodes")) == 1


def test_it_declares_and_deletes_objects_in_a_virtual_host(
    admin: Callable[..., str], vhost_options: tuple[str, str]
) -> None:
    admin(*vhost_options, "declare", "exchange", "name=e", "type=topic")
    admin(
        *vhost_options,
        "declare",
        "queue",
        "name=a/b",
        "durable=false",
        'arguments={"x-max-length": 5}',
    )
    admin(*vhost_options, "declare", "queue", "name=q", "queue_type=quorum")
    admin(*vhost_options, "declare", "binding", "source=e", "destination=q", "routing_key=k.#")
    assert [each["name"] for each in listed(admin, *vhost_options, "queues")] == ["a/b", "q"]
    assert "e" in [each["name"] for each in listed(admin, *vhost_options, "exchanges")]
    assert "k.#" in [each["routing_key"] for each in listed(admin, *vhost_options, "bindings")]
    binding = ("source=e", "destination_type=queue", "destination=q", "properties_key=k.%23")
    admin(*vhost_options, "delete", "binding", *binding)
    admin(*vhost_options, "delete", "queue", "name=a/b")
    admin(*vhost_options, "delete", "exchange", "name=e")
    assert [each["name"] for each in listed(admin, *vhost_options, "queues")] == ["q"]


def test_it_declares_and_deletes_policies_and_limits(
    admin: Callable[..., str], vhost_options: tuple[str, str]
) -> None:
    policy = ("pattern=^q", 'definition={"max-length": 9}', "apply-to=queues")
    admin(*vhost_options, "declare", "policy", "name=p", *policy)
    admin(*vhost_options, "declare", "operator_policy", "name=o", *policy)
    admin("declare", "vhost_limit", "vhost=adm", "name=max-queues", "value=9")
    assert [each["name"] for each in listed(admin, "policies")] == ["p"]
    assert [each["name"] for each in listed(admin, "operator_policies")] == ["o"]
    assert listed(admin, "vhost_limits") == [{"vhost": "adm", "value": {"max-queues": 9}}]
    kinds = {each["component"] for each in listed(admin, "parameters")}
    assert kinds == {"operator_policy", "vhost-limits"}
    admin("delete", "vhost_limit", "vhost=adm", "name=max-queues")
    admin(*vhost_options, "delete", "operator_policy", "name=o")
    admin(*vhost_options, "delete", "policy", "name=p")
    assert listed(admin, "policies") == []


def test_it_publishes_gets_and_purges(admin: Callable[..., str], managed: ManagedServer) -> None:
    admin("declare", "queue", "name=pub")
    output = admin("publish", "routing_key=pub", "payload=hello", 'properties={"delivery_mode": 2}')
    assert "Message published" in output
    assert "NOT routed" in admin("publish", "routing_key=nowhere", "payload=x")
    assert "hello" in admin("get", "queue=pub", "ackmode=ack_requeue_true")
    wait_for_api(lambda: managed.api.get("/queues/%2F/pub")["messages"] == 1)
    admin("purge", "queue", "name=pub")
    assert "hello" not in admin("get", "queue=pub")
    admin("delete", "queue", "name=pub")


def test_it_shows_tables_and_error_reasons(admin: Callable[..., str]) -> None:
    assert "rabbitmq_version" in admin("show", "overview")
    admin("declare", "queue", "name=shown", "durable=true")
    assert "| shown" in admin("list", "queues", "name", "durable")
    assert "inequivalent arg" in admin(
        "declare", "queue", "name=shown", "durable=false", fails=True
    )
    assert "Not found" in admin("delete", "queue", "name=none", fails=True)
    assert "Access refused" in admin("-u", "guest", "-p", "wrong", "list", "queues", fails=True)
    admin("delete", "queue", "name=shown")


COMPARED = """
declare queue name=é --user guest
declare policy name=p pattern=^x definition={"max-length":9}
publish routing_key=é payload=hi properties={"headers":{"a":1}}
list queues
list consumers
list policies
list users -f long
list exchanges -f tsv -S name -R
list exchanges name durable -q -f tsv
list exchanges -f bash
list bindings -f raw_json
list queues name arguments -f pretty_json
show overview -f kvp
get queue=é -d 3
export {file}
import {file}
purge queue name=é
delete queue name=none
declare queue
declare queue name=a colour=red
declare queue name=a --colour
list colours
"""


def test_the_stand_in_has_the_output_and_statuses_of_the_original(ours, tmp_path) -> None:
    results = []
    for run in (run_original, run_admin):
        ours.api("PUT", "/vhosts/same", {})
        lines = COMPARED.replace("{file}", str(tmp_path / "out.json")).strip().splitlines()
        results.append({it: run("-U", ours.url, "-V", "same", *it.split())[:2] for it in lines})
        ours.api("DELETE", "/vhosts/same")
    assert results[1] == results[0]


def test_it_closes_a_connection(admin: Callable[..., str], managed: ManagedServer) -> None:
    connection = pika.BlockingConnection(
        pika.ConnectionParameters("127.0.0.1", managed.server.port)
    )
    (name,) = wait_for_api(lambda: [each["name"] for each in listed(admin, "connections")])
    connection.channel()
    wait_for_api(lambda: listed(admin, "channels"))
    assert listed(admin, "consumers") == []
    admin("close", "connection", f"name={name}")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
        connection.process_data_events(10)
    wait_for_api(lambda: not listed(admin, "connections"))


def test_it_exports_definitions_and_imports_them(admin: Callable[..., str], tmp_path: Path) -> None:
    path = str(tmp_path / "definitions.json")
    admin("declare", "queue", "name=kept", "durable=true")
    admin("export", path)
    admin("delete", "queue", "name=kept")
    admin("import", path)
    assert "kept" in [each["name"] for each in listed(admin, "queues")]
    admin("delete", "queue", "name=kept")
