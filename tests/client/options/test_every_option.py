"""No option is silently ignored. All cases are generated from the option tables.

An option that the client implements is observed through every entry point. A transport's option is
observed on each transport through both clients and the job client, and every entry point must pass
the same value to that transport.
A row without a probe of its name fails.
"""

import socket
from contextlib import ExitStack, nullcontext, suppress

import pytest

from minibroker_client.backends.transport import RemoteTransport
from minibroker_client.exceptions import UsageWarning
from minibroker_client.local.memory import LocalTransport
from minibroker_client.network.amqp import SocketTransport
from minibroker_client.settings.options import (
    ALL,
    BUILT_IN,
    IGNORED_KOMBU_OPTIONS,
    OPTION_PARAMETERS,
    OPTIONS,
)
from minibroker_client.transport import get_end

from . import common_probes, transport_probes
from .clients import CLIENTS
from .entry_points import ALWAYS_RELIABLE, BRIDGES, ENTRY_POINTS, UNLIMITED
from .runs import DATA_LOCATIONS, SPELLINGS, Run, quick_retries, spelled
from .sites import SERVER_KINDS, Site

COMMON = [each for each in OPTIONS if each.schemes == ALL and each.name not in OPTION_PARAMETERS]
OF_TRANSPORTS = [each for each in OPTIONS if each not in COMMON]
NOT_IN_URLS = {"function", "object", "secret"}
NOT_BLOCKING = {"asyncio", *ALWAYS_RELIABLE}
WARNS = {
    "confirm_publish": NOT_BLOCKING, "confirm_window": NOT_BLOCKING,
    "recover": ALWAYS_RELIABLE, "buffer": ALWAYS_RELIABLE,
    "max_retries": UNLIMITED, "connect_retries_timeout": UNLIMITED,
    **dict.fromkeys(("interval_start", "interval_step", "interval_max", "jitter"), BRIDGES),
    **{f"manager_{each}": NOT_BLOCKING for each in ("hostname", "port", "userid", "password")},
    "retain": {"bridge source"}, "state_expiry": {"bridge target"},
}  # fmt: skip
"""The entry points at which an option warns. Everywhere else, a warning fails the test."""
VALUES_BY_KIND = {"number": 3, "flag": True, "function": print, "object": {"a": 1}}
VALUES = {
    "confirm_publish": False, "recover": False, "max_retries": 0, "connect_retries_timeout": 1e-6,
    "ssl": True, "is_secure": True, "protocol": "5",
}  # fmt: skip


def value_of(option):
    return VALUES.get(option.name, VALUES_BY_KIND.get(option.kind, "7"))


def spellings_of(option):
    return SPELLINGS[1:] if option.kind in NOT_IN_URLS else SPELLINGS


def schemes_of(option):
    return sorted(BUILT_IN - {"sentinel"}) if option.schemes == ALL else option.schemes.split()


def case(option, *values, slow=False):
    marks = [pytest.mark.integration] if slow else []
    return pytest.param(option, *values, id="-".join((option.name, *values)), marks=marks)


def expected_warning(option, entry):
    warns = entry in WARNS.get(option.name, ())
    return pytest.warns(UsageWarning, match=repr(option.name)) if warns else nullcontext()


TRANSPORT_CASES = [
    case(
        option, scheme, spelling, slow=scheme in SERVER_KINDS or spelling != spellings_of(option)[0]
    )
    for option in OF_TRANSPORTS
    for scheme in schemes_of(option)
    for spelling in spellings_of(option)
    if spelling != "url" or option.name not in DATA_LOCATIONS or scheme in {"redis", "mqtt"}
]


def test_every_option_has_a_probe():
    assert [each.name for each in COMMON if not hasattr(common_probes, each.name)] == []
    assert [each.name for each in OF_TRANSPORTS if not hasattr(transport_probes, each.name)] == []


@pytest.mark.sample(3)
@pytest.mark.parametrize("entry", ENTRY_POINTS)
@pytest.mark.parametrize(
    ("option", "spelling"),
    [
        case(each, how, slow=how != spellings_of(each)[0])
        for each in COMMON
        for how in spellings_of(each)
    ],
)
def test_a_common_option_has_its_effect_or_warns(option, spelling, entry, new_run):
    def start(value, failures=0, **others):
        run, others = new_run(entry), quick_retries(entry) | others
        url, options = spelled(spelling, run.proxy.url(), {option.name: value}, **others)
        return run.start(url, options, failures)

    with expected_warning(option, entry) as warns:
        if warns is None:
            getattr(common_probes, option.name)(start)
        else:
            start(value_of(option), failures=2).wait_for_recovery()


def clients_of(option, scheme):
    """Return the clients to which an option applies. MQTT is only for bridges."""
    is_blocking_only = scheme == "mqtt" or WARNS.get(option.name) is NOT_BLOCKING
    return ["blocking"] if is_blocking_only else CLIENTS


def client_case(option, scheme, client):
    """Return a case. Each change runs every option in every client, on at least one transport."""
    servers = [each for each in schemes_of(option) if each in SERVER_KINDS]
    is_slow = scheme in servers or (option.kind == "function" and client != "blocking")
    marks = [pytest.mark.integration] * is_slow + [pytest.mark.full] * (scheme in servers[1:])
    return pytest.param(option, scheme, client, id=f"{option.name}-{scheme}-{client}", marks=marks)


CLIENT_CASES = [
    client_case(option, scheme, client)
    for option in OF_TRANSPORTS
    for scheme in schemes_of(option)
    for client in clients_of(option, scheme)
]


@pytest.mark.parametrize(("option", "scheme", "client"), CLIENT_CASES)
def test_a_transports_option_has_its_effect_in_every_client(option, scheme, client, request):
    with ExitStack() as stack:
        getattr(transport_probes, option.name)(Site(scheme, client, option.name, stack, request))


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_every_client_enables_tcp_keepalive_and_nodelay(scheme, client, request):
    with ExitStack() as stack:
        transport = Site(scheme, client, "", stack, request).connect().transport
        sock = transport._wire._socket if client == "blocking" else transport._socket
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


class Intercepted(ValueError):
    """Raised instead of connecting."""


@pytest.fixture
def address_from(monkeypatch):
    """Return a function that runs an entry point until it passes an address to its transport."""
    addresses, runs, connect_locally = [], [], LocalTransport.connect

    def intercept(transport, address, *_):
        if address.hostname == "other":  # the other end of a bridge
            return connect_locally(transport, address)
        addresses.append(address)
        runs[-1].stopping.set()
        raise Intercepted

    def address_from(entry, scheme, spelling, tested, **others):
        url = "file:unused" if scheme == "file" else f"{scheme}://127.0.0.1/"
        addresses.clear()
        runs.append(run := Run(entry))
        run.url, run.options = spelled(spelling, url, tested, **others)
        with suppress(Intercepted):
            ENTRY_POINTS[entry](run)
        return addresses[0]

    for each in (SocketTransport, LocalTransport, RemoteTransport, type(get_end("mqtt"))):
        monkeypatch.setattr(each, "connect", intercept)
    monkeypatch.setattr(SocketTransport, "connect_async", intercept)
    return address_from


@pytest.mark.sample(17)
@pytest.mark.parametrize(("option", "scheme", "spelling"), TRANSPORT_CASES)
def test_every_entry_point_passes_an_option_to_its_transport(
    option, scheme, spelling, address_from
):
    name, value = option.name, value_of(option)
    others = {"envelope": "kombu"} if option.envelope else {}
    for entry in sorted(BRIDGES) if scheme == "mqtt" else ENTRY_POINTS:
        with expected_warning(option, entry):
            address = address_from(entry, scheme, spelling, {name: value}, **others)
        if (name, spelling) == ("ssl", "url") and scheme in {"mongodb", "postgresql"}:
            assert address.query == "ssl=True"  # pymongo's or libpq's own parameter
        elif name in OPTION_PARAMETERS:  # the first use subtracts the elapsed time from a timeout
            assert getattr(address, OPTION_PARAMETERS[name]) == pytest.approx(value, abs=1), entry
        elif option.kind == "object":
            assert address.options[name].items() >= value.items(), entry
        else:
            assert address.options[name] == value, entry


PARSING_ENTRY_POINTS = "first use", "asyncio", "worker", "rpc", *sorted(BRIDGES)
"""The remaining entry points receive a `Connection`, as "first use" does."""


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("entry", PARSING_ENTRY_POINTS)
def test_a_url_rejects_or_warns_about_an_option_that_it_cannot_contain(entry, address_from):
    for option in (*IGNORED_KOMBU_OPTIONS, *(each for each in OPTIONS if each.kind in NOT_IN_URLS)):
        for scheme in set(schemes_of(option)) - {"mqtt"}:
            with pytest.raises((UsageWarning, ValueError), match=repr(option.name)):
                address_from(entry, scheme, "url", {option.name: 1})


@pytest.mark.integration
@pytest.mark.parametrize("entry", PARSING_ENTRY_POINTS)
def test_an_ignored_kombu_option_warns_or_raises(entry, address_from):
    for option in (*IGNORED_KOMBU_OPTIONS, *(each for each in OPTIONS if each.envelope)):
        for scheme in schemes_of(option):
            with pytest.raises(ValueError if option.essential else UsageWarning, match=option.name):
                address_from(entry, scheme, "transport_options", {option.name: 1})
