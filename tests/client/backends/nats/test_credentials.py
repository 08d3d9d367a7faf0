"""Connecting with a credentials file or an NKey, to servers that are configured for them."""

from __future__ import annotations

import base64
import hashlib
import json
import sys
import time
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest

from minibroker_client import Connection, JobClient, Queue, Worker
from minibroker_client.backends.nats import NatsDriver
from minibroker_client.remote.driver import DriverError

from ....docs.example_servers import with_test_urls
from ....docs.manual import example
from ....support.waiting import wait_until
from .conftest import address_at

if TYPE_CHECKING:
    from pathlib import Path

    from .conftest import ConfiguredServer

nkeys = pytest.importorskip("nkeys")
UNLIMITED = {"subs": -1, "data": -1, "payload": -1}
UNUSED_PORT = 1
"""For invalid options, which are rejected before the client connects."""


class Key:
    """A key pair that is derived from a name."""

    def __init__(self, name: str, role: int = nkeys.PREFIX_BYTE_USER) -> None:
        seed = nkeys.encode_seed(hashlib.sha256(name.encode()).digest(), role)
        self.pair = nkeys.from_seed(seed)
        self.seed, self.public = seed.decode(), self.pair.public_key.decode()

    def issue(self, subject: Key, kind: str, expires: int = 0, **claims: Any) -> str:
        """Return a JWT for `subject`, signed with this key."""
        header = {"typ": "JWT", "alg": "ed25519-nkey"}
        nats = {"type": kind, "version": 2, **claims}
        body = {"iat": 1, "iss": self.public, "sub": subject.public, "nats": nats}
        body |= {"exp": expires} if expires else {}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in (header, body))
        return f"{signed}.{base64url(self.pair.sign(signed.encode()))}"


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def write_credentials(path: Path, jwt: str, seed: str, newline: str = "\n") -> Path:
    lines = [
        "-----BEGIN NATS USER JWT-----", jwt, "------END NATS USER JWT------", "",
        "-----BEGIN USER NKEY SEED-----", seed, "------END USER NKEY SEED------", "",
    ]  # fmt: skip
    path.write_bytes(newline.join(lines).encode())
    return path


def assert_delivers(url: str, **options: Any) -> None:
    with Connection(url, transport_options={"max_retries": 0, **options}) as connection:
        jobs = Queue("jobs")(connection.default_channel)
        connection.Producer().publish("job", routing_key="jobs", declare=[jobs])
        assert jobs.get(no_ack=True).payload == "job"


@pytest.fixture
def account(server: ConfiguredServer) -> Key:
    """Start the server in operator mode, and return the key of its account."""
    operator = Key("operator", nkeys.PREFIX_BYTE_OPERATOR)
    system, account = (Key(name, nkeys.PREFIX_BYTE_ACCOUNT) for name in ("system", "account"))
    limits = {**UNLIMITED, "conn": -1, "disk_storage": -1, "streams": -1, "consumer": -1}
    server.configure(
        operator=operator.issue(operator, "operator"),
        system_account=system.public,
        resolver="MEMORY",
        resolver_preload={
            system.public: operator.issue(system, "account"),
            account.public: operator.issue(account, "account", limits=limits),
        },
    )
    server.start()
    return account


@pytest.mark.full
def test_a_worker_continues_when_its_expired_credentials_file_is_replaced(
    server: ConfiguredServer, account: Key, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    user, file, done = Key("user"), tmp_path / "user.creds", []
    expiring = account.issue(user, "user", int(time.time()) + 5, **UNLIMITED)
    options = {"user_credentials": write_credentials(file, expiring, user.seed)}
    worker = Worker(server.url, transport_options=options)
    worker.handler("jobs")(done.append)
    with worker:
        wait_until(lambda: "authentication expired" in caplog.text.lower(), lambda: caplog.text)
        write_credentials(file, account.issue(user, "user", **UNLIMITED), user.seed)
        with JobClient(server.url, transport_options=options) as client:
            client.send("jobs", "after")
        wait_until(lambda: done == ["after"])


def test_a_credentials_file_authenticates_in_operator_mode(
    server: ConfiguredServer, account: Key, tmp_path: Path
) -> None:
    user = Key("user")
    jwt = account.issue(user, "user", **UNLIMITED)
    unix = write_credentials(tmp_path / "unix.creds", jwt, user.seed)
    windows = write_credentials(tmp_path / "with crlf.creds", jwt, user.seed, "\r\n")
    assert_delivers(server.url, user_credentials=unix)
    assert_delivers(f"{server.url}?user_credentials={quote(str(windows))}")
    wrong = write_credentials(tmp_path / "wrong.creds", jwt, Key("other").seed)
    with pytest.raises(DriverError, match="Authorization Violation: .* option user_credentials"):
        NatsDriver(address_at(server.port, user_credentials=wrong))
    with pytest.raises(DriverError, match="Authorization Violation: .* options user_credentials"):
        NatsDriver(address_at(server.port))


def test_the_manuals_example_logs_in(
    server: ConfiguredServer, account: Key, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    user = Key("user")
    write_credentials(tmp_path / "app.creds", account.issue(user, "user", **UNLIMITED), user.seed)
    monkeypatch.chdir(tmp_path)
    exec(with_test_urls(example("docs/backends/nats.md", "app.creds"), {"nats": server.url}), {})


def test_an_nkey_authenticates_from_a_file_or_a_string(
    server: ConfiguredServer, tmp_path: Path
) -> None:
    user, file = Key("user"), tmp_path / "user.nk"
    server.configure(authorization={"users": [{"nkey": user.public}]})
    server.start()
    file.write_text(f"{user.seed}\n")
    assert_delivers(server.url, nkeys_seed=str(file))
    assert_delivers(f"{server.url}?nkeys_seed={quote(str(file))}")
    assert_delivers(server.url, nkeys_seed_str=user.seed)
    with pytest.warns(UserWarning, match="'nkeys_seed' is ignored: the URL overrides it"):
        assert_delivers(f"{server.url}?nkeys_seed={quote(str(file))}", nkeys_seed="missing")
    with pytest.raises(DriverError, match="Authorization Violation: .* option nkeys_seed_str"):
        NatsDriver(address_at(server.port, nkeys_seed_str=Key("other").seed))


@pytest.mark.parametrize("option", ["user_credentials", "nkeys_seed"])
def test_a_missing_file_is_named(option: str, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match=f"option {option}: .*missing' cannot be read"):
        NatsDriver(address_at(UNUSED_PORT, "", "", **{option: tmp_path / "missing"}))


@pytest.mark.parametrize(
    ("option", "text", "cause"),
    [
        ("user_credentials", Key("user").seed, "contains no user JWT"),
        ("user_credentials", "-----BEGIN NATS USER JWT-----\na.b.c\n", "no NKey user seed"),
        ("nkeys_seed", Key("user").public, "no NKey user seed"),
        ("nkeys_seed", Key("account", nkeys.PREFIX_BYTE_ACCOUNT).seed, "no NKey user seed"),
    ],
    ids=["only a seed", "only a JWT", "a public key", "an account seed"],
)
def test_a_malformed_file_is_named(option: str, text: str, cause: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_text(text)
    with pytest.raises(ValueError, match=f"option {option}: .*file' .*{cause}"):
        NatsDriver(address_at(UNUSED_PORT, "", "", **{option: tmp_path / "file"}))


SEED = Key("user").seed


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ({"nkeys_seed": SEED}, "must be a file path"),
        ({"nkeys_seed_str": SEED[:-1]}, "no NKey user seed"),
        ({"nkeys_seed_str": SEED, "user_credentials": "file"}, "cannot be combined"),
    ],
)
def test_a_misplaced_seed_is_rejected_without_revealing_it(
    arguments: dict[str, Any], cause: str
) -> None:
    with pytest.raises(ValueError, match=cause) as raised:
        NatsDriver(address_at(UNUSED_PORT, **arguments))
    assert SEED[:20] not in str(raised.value)


def test_a_missing_nkeys_package_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "nkeys", None)
    with pytest.raises(ImportError, match=r"package nkeys: pip install .*nkeys>="):
        NatsDriver(address_at(UNUSED_PORT, nkeys_seed_str=SEED))
