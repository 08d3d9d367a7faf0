"""The boto3 clients for a URL: endpoint, credentials, region and timeouts."""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from contextlib import closing
from enum import IntEnum
from functools import cached_property, partial
from typing import Any

from minibroker.common.advice import warn_user

from ...remote.driver import DriverError
from ...transport.base import Address
from ..core.shared import import_optional, tls_options
from .kombu_queues import client_settings
from .messages import queue_name
from .receiver import LONG_POLL_SECONDS
from .requests import Forbidden, Rejected, Requests
from .tags import TOPOLOGY_QUEUES

REQUEST_TIMEOUT = 10
"""Seconds to wait for a reply, in addition to the duration of a long poll."""
MAX_POLL_CONNECTIONS = 100
FORMER_REGION = "us-east-1"
AWS_HOST = re.compile(
    r"(?:.+\.)?sqs(?:-fips)?\.([a-z0-9-]+)\.(?:vpce\.)?(?:amazonaws\.com(?:\.cn)?|api\.aws)"
    r"|(?:([a-z0-9-]+)\.)?queue\.amazonaws\.com(?:\.cn)?"
)
"""A regional, VPC or legacy endpoint. Source: botocore's endpoint data for SQS."""


class Clients:
    """One driver's boto3 clients. `prefix` starts the SQS names of its queues."""

    def __init__(self, address: Address, prefix: str) -> None:
        boto3 = import_optional("boto3", "sqs")
        self._errors = import_optional("botocore.exceptions", "sqs")
        self.requests = Requests(self._errors)
        predefined = address.options.get("predefined_queues") or {}
        known = client_settings(predefined)
        self.endpoint = endpoint_of(address)
        verify, own_certificate = _boto_tls_options(address)
        self._connect_timeout = address.connect_timeout or REQUEST_TIMEOUT
        self._topology_queue = queue_name(f"{TOPOLOGY_QUEUES}-0", prefix)
        self._config = import_optional("botocore.config", "sqs").Config(
            connect_timeout=self._connect_timeout,
            read_timeout=REQUEST_TIMEOUT,
            retries={"max_attempts": 2, "mode": "standard"},
            client_cert=own_certificate,
        )
        self._new_client = partial(
            boto3.client,
            "sqs",
            endpoint_url=self.endpoint,
            aws_access_key_id=address.userid or known.get("access_key_id"),
            aws_secret_access_key=address.password or known.get("secret_access_key"),
            aws_session_token=None if address.userid else known.get("session_token"),
            verify=verify,
        )
        region = address.options.get("region") or known.get("region")
        try:
            if not region and (host := address.hostname):
                configured = (boto3.DEFAULT_SESSION or boto3.Session()).region_name
                list_queues = partial(self._list_queues, "" if predefined else prefix)
                region = region_of_host(host, configured, list_queues, self._topology_queue)
            self.main = self._create(region)
        except self._errors.BotoCoreError as error:
            raise ValueError(f"sqs:// {error}") from error
        self.region: str = self.main.meta.region_name
        if address.ssl and not self.endpoint and self.main.meta.endpoint_url.startswith("http:"):
            self.main.close()
            raise ValueError("'ssl' enables TLS, but boto3 is configured with an http:// endpoint")

    @cached_property
    def polling(self) -> Any:
        """A second client for long polls, with a longer read timeout."""
        return self._create(
            self.region,
            read_timeout=LONG_POLL_SECONDS + REQUEST_TIMEOUT,
            max_pool_connections=MAX_POLL_CONNECTIONS,
        )

    def probe(self) -> None:
        """Raise `DriverError` if the server accepts a connection but does not reply in time."""
        errors = self._errors
        try:
            with self._connecting_client(self.region) as client:
                client.get_queue_url(QueueName=self._topology_queue)
        except (errors.ReadTimeoutError, errors.ConnectTimeoutError) as error:
            raise DriverError(f"SQS: {error}") from error
        except errors.BotoCoreError, errors.ClientError:
            pass  # loading the topology retries the request, and reports a lasting error

    def close(self) -> None:
        """Close the clients that have been created."""
        self.main.close()
        if "polling" in self.__dict__:
            self.polling.close()

    def _create(self, region: str | None, **settings: Any) -> Any:
        config = self._config.merge(type(self._config)(**settings))
        return self._new_client(region_name=region, config=config)

    def _connecting_client(self, region: str) -> closing[Any]:
        """Create a client that waits for a reply only once, and only for `connect_timeout`."""
        once = {"total_max_attempts": 1}
        return closing(self._create(region, read_timeout=self._connect_timeout, retries=once))

    def _list_queues(self, prefix: str, region: str) -> list[str]:
        with self._connecting_client(region) as client:
            answer = self.requests.call(client.list_queues, QueueNamePrefix=prefix)
        return list(answer.get("QueueUrls", ()))


def _boto_tls_options(address: Address) -> tuple[str | bool | None, Any]:
    """Convert the address's TLS options to boto3's `verify` and `client_cert` values."""
    given = tls_options(address)
    own, key = given.get("certfile"), given.get("keyfile")
    verify = False if given.get("cert_reqs") == ssl.CERT_NONE else given.get("ca_certs")
    return verify, (own, key) if own and key else own


def endpoint_of(address: Address) -> str | None:
    """Return the endpoint for a URL with a host. An AWS host uses TLS by default."""
    if not address.hostname:
        return None
    is_aws = _match_aws_host(address.hostname) and address.port in {None, 443}
    secure = "https" if address.ssl or is_aws else "http"
    port = f":{address.port}" if address.port else ""
    return f"{secure}://{address.hostname}{port}"


def _match_aws_host(host: str) -> re.Match[str] | None:
    return AWS_HOST.fullmatch(host.lower().removesuffix("."))


class Contents(IntEnum):
    """The result of listing a region's queues. A greater value is stronger evidence of its use."""

    REJECTED = 0
    """The host does not serve this region."""
    NOTHING = 1
    QUEUES = 2
    TOPOLOGY = 3


def region_of_host(
    host: str, configured: str | None, list_queues: Callable[[str], list[str]], topology_queue: str
) -> str:
    """Return an AWS host's own region, or else the region that has the client's queues.

    Releases up to 0.3.0 always used us-east-1 with a host. An emulator accepts every region and has
    separate queues in each, so the queues that those releases stored must be looked for there.

    If neither region has any, the result is `configured`.

    Args:
        host: The URL's host.
        configured: boto3's region, if it has one.
        list_queues: Returns the URLs of a region's queues that have the client's prefix.
        topology_queue: The SQS name of the first queue that stores declarations.
    """
    if found := _match_aws_host(host):
        return found[1] or found[2] or FORMER_REGION
    if configured is None or configured == FORMER_REGION:
        return FORMER_REGION

    def inspect(region: str) -> tuple[Contents, set[str]]:
        try:
            names = {url.rpartition("/")[2] for url in list_queues(region)}
        except Forbidden:
            return Contents.NOTHING, set()
        except Rejected:
            return Contents.REJECTED, set()
        if topology_queue in names:
            return Contents.TOPOLOGY, names
        return Contents.QUEUES if names else Contents.NOTHING, names

    (former, former_names), (current, names) = inspect(FORMER_REGION), inspect(configured)
    if current > former or (current == former and not names):
        return configured
    if not names or names != former_names:  # some emulators have the same queues in every region
        warn_user(
            f"sqs://{host}: using the region {FORMER_REGION} instead of boto3's {configured}, "
            "so that the queues there stay reachable. Set the transport option 'region' to choose"
        )
    return FORMER_REGION
