"""Parsing `minibroker+file://` URLs, and preserving them in Kombu's copies of a connection."""

from __future__ import annotations

import pickle
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from minibroker.common import file_urls
from minibroker.kombu import shared_transport

kombu: Any = import_module("kombu")


class ConnectCalled(Exception):
    """Carries the arguments of `connect_with`."""


@pytest.fixture(autouse=True)
def _record_instead_of_connecting(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def connect(directory: str, service: str, options: Any, *timeouts: float) -> None:
        raise ConnectCalled({"directory": directory, **options.to_dict()})

    monkeypatch.setattr(shared_transport, "connect_with", connect)
    monkeypatch.chdir(tmp_path)
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path / "home"))


def connect_arguments(connection: Any) -> Any:
    with pytest.raises(ConnectCalled) as raised:
        connection.connect()
    return raised.value.args[0]


def copies(connection: Any) -> list[Any]:
    return [
        connection,
        connection.clone().clone(),
        pickle.loads(pickle.dumps(connection)),
        connection.Pool(1).acquire(),
        kombu.Connection(connection.as_uri()),
    ]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("{root}/data", "data"),
        ("{root}/My Data/größe", "My Data/größe"),
        ("{root}/My%20Data/a%3Bb/100%25", "My Data/a;b/100%"),
        ("{root}/a+b@c#d", "a+b@c#d"),
        ("./Data", "Data"),
        ("~/data", "home/data"),
        ("/~/data", "home/data"),
    ],
)
def test_every_copy_of_a_connection_uses_the_same_directory(
    written: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"minibroker+file://{written.format(root=tmp_path.as_posix())}?fsync=interval:50ms"
    connections = copies(kombu.Connection(url))
    monkeypatch.chdir(tmp_path.parent)
    for each in map(connect_arguments, connections):
        assert (Path(each["directory"]), each["fsync"]) == (tmp_path / expected, "interval:50ms")


@pytest.mark.parametrize("path", ["/C:/My Data", "C:/My Data", "/C:/My%20Data"])
def test_windows_drive_is_preserved(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    parse = partial(file_urls.parse_file_url, windows=True)
    monkeypatch.setattr(shared_transport, "parse_file_url", parse)
    for each in copies(kombu.Connection(f"minibroker+file://{path}")):
        assert connect_arguments(each)["directory"] == "C:/My Data"


def test_transport_options_override_the_url_and_fsync_defaults_to_always() -> None:
    assert (
        connect_arguments(kombu.Connection("minibroker+file://./d?shared=true"))["fsync"]
        == "always"
    )
    options = {"fsync": "never", "compress": "lz4"}
    connection = kombu.Connection("minibroker+file://./d?fsync=always", transport_options=options)
    assert connect_arguments(connection).items() >= options.items()


def test_misspelled_option_is_reported() -> None:
    connection = kombu.Connection("minibroker+file://./d", transport_options={"fsinc": "never"})
    with pytest.raises(ValueError, match="did you mean 'fsync'"):
        connect_arguments(connection)


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("minibroker+file://", r"minibroker\+file://\./app"),
        ("minibroker+file://data", r"minibroker\+file://\./app"),
        ("minibroker+file://./a;b", "%3B"),
        ("minibroker+file://./a?fsinc=never", "did you mean 'fsync'"),
    ],
)
def test_invalid_url_is_rejected_with_advice(url: str, advice: str) -> None:
    with pytest.raises(ValueError, match=advice):
        kombu.Connection(url).connect()


def test_failover_to_a_directory_is_rejected() -> None:
    connection = kombu.Connection("minibroker://;minibroker+file:///data")
    connection.maybe_switch_next()
    with pytest.raises(ValueError, match="failover list"):
        connection.connect()
