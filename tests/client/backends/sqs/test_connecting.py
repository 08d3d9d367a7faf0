"""Connecting to SQS: endpoints and options."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection
from minibroker_client.backends.sqs import SQSDriver, transport
from minibroker_client.backends.sqs.clients import endpoint_of
from minibroker_client.backends.sqs.sqs_driver import MAX_VISIBILITY_TIMEOUT
from minibroker_client.remote.driver import DriverError
from minibroker_client.settings.parameters import Parameters
from minibroker_client.transport import get_transport

from ....support.ports import free_ports
from ..drivers import lease

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver


def test_the_scheme_selects_this_transport() -> None:
    assert get_transport("sqs") is transport


@pytest.mark.integration
@pytest.mark.parametrize(("port", "endpoint"), [(":4566", "localhost:4566"), ("", "localhost")])
def test_a_host_selects_a_custom_endpoint(port: str, endpoint: str) -> None:
    url = f"sqs://key:secret@localhost{port}/"
    driver = SQSDriver(Parameters().with_url(url).address({"region": "eu-west-3", "create": False}))
    assert driver.client.meta.endpoint_url == f"http://{endpoint}"
    driver.close()


@pytest.mark.parametrize(
    ("host", "scheme"),
    [
        ("sqs.eu-west-3.amazonaws.com", "https"),
        ("vpce-1-a.sqs.eu-west-3.vpce.amazonaws.com:443", "https"),
        ("sqs.eu-west-3.amazonaws.com:80", "http"),
        ("sqs.eu-west-3.localhost", "http"),
    ],
)
def test_an_aws_host_has_tls_unless_the_url_names_another_port(host: str, scheme: str) -> None:
    assert endpoint_of(Parameters().with_url(f"sqs://{host}").address({})) == f"{scheme}://{host}"


def test_without_a_host_the_regions_amazon_endpoint_is_used(address: Address) -> None:
    driver = SQSDriver(replace(address, hostname=None, options={"region": "eu-west-3"}))
    assert re.match(r"https://[a-z.]*eu-west-3\.amazonaws\.", driver.client.meta.endpoint_url)
    driver.close()


def test_tls_makes_the_endpoint_use_https(address: Address) -> None:
    driver = SQSDriver(replace(address, ssl=True))
    assert driver.client.meta.endpoint_url.startswith("https://")
    driver.close()


def test_a_missing_region_and_endpoint_give_a_clear_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
    address = replace(Parameters().address({}), transport="sqs", hostname=None)
    with pytest.raises(ValueError, match="sqs:// .*region"):
        SQSDriver(address)


@pytest.mark.parametrize("seconds", [0, 0.5, MAX_VISIBILITY_TIMEOUT + 1])
def test_a_lease_outside_the_sqs_range_is_rejected(open_driver: OpenDriver, seconds: float) -> None:
    with pytest.raises(
        ValueError, match=f"lease must be 1 to {MAX_VISIBILITY_TIMEOUT} seconds, not {seconds:g}"
    ):
        open_driver(lease=seconds)


@pytest.mark.parametrize(
    ("virtual_host", "options", "prefix"),
    [
        ("/", {}, ""),
        ("orders", {}, "orders-"),
        ("orders", {"prefix": "own"}, "own-"),
        ("orders", {"prefix": ""}, ""),
    ],
)
def test_the_name_prefix_comes_from_the_virtual_host_or_the_option(
    address: Address, virtual_host: str, options: dict[str, Any], prefix: str
) -> None:
    driver = SQSDriver(replace(address, virtual_host=virtual_host, options=options))
    assert driver.prefix == prefix
    driver.close()


def test_an_unreachable_server_raises_driver_error(address: Address) -> None:
    driver = SQSDriver(replace(address, port=free_ports(1)[0], connect_timeout=1))
    for attempt in (driver.topology.load, lambda: driver.size("q"), lambda: lease(driver)):
        with pytest.raises(DriverError, match="^SQS: "):
            attempt()
    driver.close()


def test_a_program_publishes_and_consumes_end_to_end(address: Address) -> None:
    options = {**address.options, "lease": 5}
    url = f"sqs://key:secret@{address.hostname}:{address.port}/"
    with Connection(url, transport_options=options) as connection:
        queue = connection.SimpleQueue("hello")
        queue.put({"hello": "world"})
        message = queue.get(timeout=5)
        assert message.payload == {"hello": "world"}
        message.ack()
        with pytest.raises(queue.Empty):
            queue.get(block=False)
