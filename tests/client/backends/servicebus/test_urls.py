"""Kombu's URL forms. Credentials are stubs, and only the stand-in is contacted."""

from __future__ import annotations

import sys
from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.servicebus import ServiceBusDriver
from minibroker_client.backends.servicebus.namespace import Namespace
from minibroker_client.settings.parameters import Parameters

from .conftest import bodies_of, put

if TYPE_CHECKING:
    from .conftest import Sandbox

pytest.importorskip("azure.servicebus")
CREDENTIALS = ["DefaultAzureCredential", "ManagedIdentityCredential"]


class StubCredential:
    def __init__(self, name: str) -> None:
        self.name = name
        self.tokens = 0
        self.closed = False

    def get_token(self, *_: str, **__: Any) -> Any:
        self.tokens += 1
        return SimpleNamespace(token="token", expires_on=2**32)

    def close(self) -> None:
        self.closed = True


@pytest.fixture(autouse=True)
def stub_identity(monkeypatch: pytest.MonkeyPatch) -> None:
    classes = {name: lambda name=name: StubCredential(name) for name in CREDENTIALS}
    monkeypatch.setitem(sys.modules, "azure.identity", SimpleNamespace(**classes))


def unconnected(url: str) -> Namespace:
    """Return the clients for a URL. They open no socket until they are used."""
    return Namespace(Parameters().with_url(f"azureservicebus://{url}").address({}), "", True, 30)


@pytest.mark.parametrize("login", ["policy:a2V5", *CREDENTIALS])
@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("shop", "shop.servicebus.windows.net"),
        ("shop.servicebus.windows.net", "shop.servicebus.windows.net"),
        ("shop.servicebus.chinacloudapi.cn", "shop.servicebus.chinacloudapi.cn"),
        ("localhost", "localhost"),
        ("", "localhost"),
        ("127.0.0.1", "127.0.0.1"),
        ("proxy:5671", "proxy"),
        ("emulator?UseDevelopmentEmulator=true", "emulator"),
    ],
)
def test_only_a_bare_namespace_gets_the_azure_domain(login: str, host: str, expected: str) -> None:
    namespace = unconnected(f"{login}@{host}")
    assert namespace.client.fully_qualified_namespace == expected
    if namespace.admin is not None:
        assert namespace.admin.fully_qualified_namespace.partition(":")[0] == expected
    namespace.close()


@pytest.mark.parametrize("key", ["a/b+c=", "/ab==", "12/ab=", "a//b+", "+ab/", "5671/a+b="])
@pytest.mark.parametrize("policy", ["RootManageSharedAccessKey", "send.only"])
def test_a_base64_key_needs_no_escaping(policy: str, key: str) -> None:
    namespace = unconnected(f"{policy}:{key}@shop")
    credential = namespace.client._credential
    assert (credential.policy, credential.key) == (policy, key)
    assert namespace.client.fully_qualified_namespace == "shop.servicebus.windows.net"
    namespace.close()


@pytest.mark.parametrize("name", CREDENTIALS)
def test_a_credential_name_is_case_insensitive(name: str) -> None:
    namespace = unconnected(f"{name.lower()}@shop")
    assert namespace.client._credential.name == namespace.admin._credential.name == name
    namespace.close()


@pytest.mark.parametrize("name", CREDENTIALS)
def test_a_credential_provides_the_tokens_and_is_closed_with_the_driver(
    sandbox: Sandbox, name: str
) -> None:
    driver = ServiceBusDriver(replace(sandbox.address(), userid=name, password=None))
    sandbox.clients.append(driver)
    put(driver, b"1")
    assert bodies_of(driver.lease([("q", 1)], 0)) == [b"1"]
    credential = driver.namespace.client._credential
    driver.close()
    assert credential.tokens
    assert credential.closed


@pytest.mark.parametrize("name", CREDENTIALS)
def test_a_missing_identity_package_is_named(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setitem(sys.modules, "azure.identity", None)
    with pytest.raises(ImportError, match=rf"{name}.*azure-identity.*pip install"):
        unconnected(f"{name}@shop")


@pytest.mark.parametrize("url", ["shop", "policy@shop", ":a2V5@shop"])
def test_a_url_without_credentials_is_rejected_with_the_accepted_forms(url: str) -> None:
    with pytest.raises(ValueError, match=r"POLICY:KEY@NAMESPACE.*ManagedIdentityCredential"):
        unconnected(url)
