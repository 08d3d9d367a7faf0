"""The private names of other libraries that the source uses still exist.

The source reads many of them with a default, so it would keep running without them. "Remaining
guesses" in docs/design/architecture.md states the consequences.
"""

from __future__ import annotations

import argparse
import ast
import asyncio
import concurrent.futures
import signal
import socket
import ssl
import sys
import sysconfig
import threading
from asyncio.sslproto import SSLProtocol
from contextlib import closing
from functools import reduce
from importlib import import_module
from pathlib import Path
from types import CodeType

import pytest

import minibroker
import minibroker_client
from minibroker.kombu.shared_timeouts import _ENDLESS_RETRY, _PUBLISHES, SIMPLE_GET
from minibroker.testing import TestBroker, libraries
from minibroker.testing.plugin import FIXTURE_MARKERS
from minibroker_client.workers.stopping.deadlines import EXIT_WAITS

from .support.installed import require_module
from .support.platforms import skip_under_wine

IN_MODULES = {
    "_pytest.junitxml": "xml_key",
    "_pytest.runner": "runtestprotocol",
    "_signal": "getsignal signal valid_signals",
    "_socket": "socket MSG_PEEK",
    "amqp.channel": """Channel._basic_publish Channel._on_basic_cancel Channel._on_basic_cancel_ok
        Channel._on_basic_deliver Channel._on_close""",
    "amqp.transport": "TCPTransport._connect TCPTransport._set_socket_options",
    "argparse": "_ActionsContainer _ArgumentGroup _SubParsersAction",
    "asyncio": "_get_running_loop _set_running_loop tasks._swap_current_task",
    "azure.servicebus._pyamqp.cbs": "CBSAuthenticator._on_execute_operation_complete",
    "azure.servicebus._pyamqp.error": "AMQPException TokenAuthFailure",
    "azure.servicebus._pyamqp.outcomes": "Accepted Modified Released",
    "celery._state": "_get_active_apps get_current_worker_task",
    "celery.result": "AsyncResult._get_task_meta AsyncResult.ready",
    "freezegun.api": "real_monotonic",
    "json.encoder": "c_make_encoder",
    "opentelemetry.context": "_SUPPRESS_INSTRUMENTATION_KEY",
    "selectors": "SelectSelector._select",
    "sqlalchemy": "Connection._is_autocommit_isolation",
    "ssl": "_ssl._test_decode_cert",
    "sys": "_current_frames _getframe",
    "uvicorn.protocols.http.h11_impl": "H11Protocol",
    "uvicorn.server": "ServerState",
}
"""The attribute paths in each module."""
ON_INSTANCES = {
    "amqp_channel": "_confirm_selected _pending connection._transport",
    "argument_parser": "_action_groups _actions _check_value _option_string_actions",
    "asyncio_loop": "_csock _ready _transports _write_to_self",
    "asyncio_runner": "_loop",
    "asyncio_task": "_fut_waiter _log_traceback",
    "asyncio_tls_transport": "_ssl_protocol._transport",
    "azure_connection": "_error _transport.sock",
    "azure_error": "_condition",
    "azure_link": """_error _incoming_flow _outgoing_disposition _pending_dispositions
        _received_delivery_tags""",
    "azure_message": "_delivery_id _delivery_tag",
    "azure_receiver": """_build_received_message _create_handler _receive_context _renew_locks
        _settle_message_via_mgmt_link _handler._cbs_authenticator _handler._connection
        _handler._keep_alive_interval _handler._link _handler._received_messages""",
    "azure_sender": """_create_handler _handler._cbs_authenticator _handler._connection
        _handler._keep_alive_interval _handler._link""",
    "billiard_process": "_config _parent_pid",
    "celery_app": """_backend.result_consumer._connection _pool._resource.queue
        _pool.connection._connection amqp._producer_pool""",
    "freezer": "undo_changes",
    "lock": "_is_owned" + " _at_fork_reinit" * (sys.platform != "win32"),
    "multiprocessing_process": "_config _parent_pid",
    "nats_client": "_reading_task _send_unsubscribe _server_info _tls_required",
    "nats_subscription": "_id",
    "pika_connection": "_connection.ioloop _ioloop_thread",
    "pytestconfig": "_get_unknown_ini_keys _parser._inidict",
    "pytest_plugin_manager": """_inner_hookexec rewrite_hook._marked_for_rewrite_cache
        rewrite_hook._must_rewrite""",
    "pytest_request": """_fixturedef node._fixtureinfo.name2fixturedefs node._instance node._obj
        node._report_sections session._setupstate.teardown_exact""",
    "pytest_terminal": "_set_main_color _tw.width_of_current_line",
    "redis_connection": "_sock",
    "subcommands": "_choices_actions",
    "thread_future": "_exception" + " _get_snapshot" * (sys.version_info >= (3, 15)),
    "tls_socket": "_sslobj",
    "uvicorn_signal_handler": "__self__.should_exit",
}
"""The attribute paths on the object that each fixture returns."""
IN_STANDARD_SOURCE = {
    "asyncio/events.py": libraries.CALLBACK_LOGS["asyncio"],
    "asyncio/proactor_events.py": "self._read_fut =",
    "asyncio/windows_events.py": "self._ov =",
    "concurrent/futures/_base.py": libraries.CALLBACK_LOGS["concurrent.futures"],
    "multiprocessing/spawn.py": "._inheriting =",
    "subprocess.py": "self._handle =",
    "threading.py": "self._owner = me",
}
"""Log messages, and attributes that exist only on Windows or while a child process starts."""
IN_LIBRARY_SOURCE = {
    "aiormq.channel": libraries.CALLBACK_LOGS["aiormq.channel"],
    "billiard.spawn": "._inheriting =",
    "django.db.transaction": "._from_testcase =",
    "kombu.connection": "._collect",
    "pika.adapters.thread_safe_connection": libraries.CALLBACK_LOGS[
        "pika.adapters.thread_safe_connection"
    ],
    "sqlalchemy.orm.session": "self._connections =",
}
"""Log messages, and names that the library sets temporarily or expects from a transport."""
TIMEOUT_FRAMES = {
    "Celery.send_task": ("celery.app.base", {"options"}),
    "Producer.publish": ("kombu.messaging", {"timeout", "confirm_timeout"}),
    "RPCBackend.on_task_call": ("celery.backends.rpc", set()),
    "SharedChannel._publish_and_wait": ("minibroker.kombu.shared_connection", {"options"}),
    "SimpleBase.get": ("kombu.simple", {"block", "timeout"}),
}
"""The module and the required variables of each function that `shared_timeouts` searches for."""
NOT_PRIVATE = {"_asdict", "_exit", "_fields", "_make", "_replace"}
"""The documented members of named tuples and of `os`."""
OWN_NAMES = {"_minibroker_error", "_minibroker_origin"}
"""The attributes that the test kit adds to threads."""


@pytest.fixture
def amqp_channel():
    amqp = require_module("amqp")
    with TestBroker() as broker, amqp.Connection(f"127.0.0.1:{broker.server.port}") as connection:
        yield connection.channel()


@pytest.fixture
def argument_parser():
    return argparse.ArgumentParser()


@pytest.fixture
def subcommands(argument_parser):
    return argument_parser.add_subparsers()


@pytest.fixture
def asyncio_loop():
    with closing(asyncio.SelectorEventLoop()) as loop:
        yield loop


@pytest.fixture
def asyncio_runner():
    return asyncio.Runner()


@pytest.fixture
def asyncio_task(asyncio_loop):
    task = asyncio_loop.create_task(asyncio.sleep(0))
    asyncio_loop.run_until_complete(task)
    return task


@pytest.fixture
def asyncio_tls_transport(asyncio_loop):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    protocol = SSLProtocol(asyncio_loop, asyncio.Protocol(), context, None, server_side=True)
    with closing(protocol._get_app_transport()) as transport:
        yield transport


@pytest.fixture
def azure_client():
    """Return a client. None of the Azure fixtures connects."""
    text = "Endpoint=sb://localhost;SharedAccessKeyName=name;SharedAccessKey=key"
    return require_module("azure.servicebus").ServiceBusClient.from_connection_string(text)


@pytest.fixture
def azure_connection():
    return require_module("azure.servicebus._pyamqp").Connection("amqp://localhost")


@pytest.fixture
def azure_error():
    return require_module("azure.servicebus.exceptions").ServiceBusError("failed")


@pytest.fixture
def azure_link(azure_connection):
    return azure_connection.create_session().create_receiver_link("queue", on_transfer=print)


@pytest.fixture
def azure_message(azure_receiver):
    message = require_module("azure.servicebus._pyamqp.message").Message(data=[b""])
    kind = require_module("azure.servicebus").ServiceBusReceivedMessage
    return kind(message, receiver=azure_receiver)


@pytest.fixture
def azure_receiver(azure_client):
    receiver = azure_client.get_queue_receiver("queue")
    receiver._create_handler(None)
    return receiver


@pytest.fixture
def azure_sender(azure_client):
    sender = azure_client.get_queue_sender("queue")
    sender._create_handler(None)
    return sender


@pytest.fixture
def billiard_process():
    return require_module("billiard").current_process()


@pytest.fixture
def celery_app():
    kind = require_module("celery").Celery
    with kind(broker="memory://", backend="rpc://", set_as_current=False) as app:
        _ = app.backend, app.pool  # both are created on first use
        yield app


@pytest.fixture
def freezer():
    freezer = require_module("freezegun").freeze_time("2026-01-01")
    with freezer:
        return freezer


@pytest.fixture
def lock():
    return threading.RLock()


@pytest.fixture
def multiprocessing_process():
    return import_module("multiprocessing").current_process()


@pytest.fixture
def nats_client():
    client = require_module("nats").NATS()
    assert client._transport is None  # `connect` creates it
    return client


@pytest.fixture
def nats_subscription(nats_client):
    return require_module("nats.aio.subscription").Subscription(nats_client)


@pytest.fixture
def pika_connection():
    pika = require_module("pika")
    with TestBroker() as broker, pika.Connection(pika.URLParameters(broker.url)) as connection:
        yield connection


@pytest.fixture
def pytest_request(request):
    return request


@pytest.fixture
def pytest_plugin_manager(pytestconfig):
    return pytestconfig.pluginmanager


@pytest.fixture
def pytest_terminal(pytestconfig):
    return pytest.TerminalReporter(pytestconfig)


@pytest.fixture
def redis_connection():
    return require_module("redis").Connection()


@pytest.fixture
def thread_future():
    return concurrent.futures.Future()


@pytest.fixture
def tls_socket():
    with ssl.create_default_context().wrap_socket(socket.socket(), server_hostname="x") as wrapped:
        yield wrapped


@pytest.fixture
def uvicorn_signal_handler():
    uvicorn = require_module("uvicorn")
    with uvicorn.Server(uvicorn.Config("unused:app", log_config=None)).capture_signals():
        return signal.getsignal(signal.SIGTERM)


def read_all(owner, paths):
    for path in paths.split():
        reduce(getattr, path.split("."), owner)


def functions_of(module):
    """Return the code objects of a module's functions and methods."""
    found = [require_module(module).__loader__.get_code(module)]
    for code in found:
        found += (each for each in code.co_consts if isinstance(each, CodeType))
    return found


@pytest.mark.parametrize("module", IN_MODULES)
def test_module_has_the_names(module):
    read_all(require_module(module), IN_MODULES[module])


class TestInstances:  # only the item of a method has an `_instance`
    @pytest.mark.parametrize("fixture", ON_INSTANCES)
    def test_object_has_the_attributes(self, request, fixture):
        read_all(request.getfixturevalue(fixture), ON_INSTANCES[fixture])


def test_fixture_has_one_of_the_markers():
    assert any(hasattr(lock, each) for each in FIXTURE_MARKERS)


@pytest.mark.parametrize("file", IN_STANDARD_SOURCE)
def test_standard_library_has_the_text(file):
    source = Path(sysconfig.get_path("stdlib"), file).read_text(encoding="utf-8")
    assert IN_STANDARD_SOURCE[file] in source


@pytest.mark.parametrize("module", IN_LIBRARY_SOURCE)
def test_library_has_the_text(module):
    source = Path(require_module(module).__file__).read_text(encoding="utf-8")
    assert IN_LIBRARY_SOURCE[module] in source


@pytest.mark.parametrize("name", sorted({SIMPLE_GET, _ENDLESS_RETRY, *_PUBLISHES}))
def test_frame_with_a_timeout_has_its_variables(name):
    module, variables = TIMEOUT_FRAMES[name]
    (code,) = (each for each in functions_of(module) if each.co_qualname == name)
    assert variables <= set(code.co_varnames)


@pytest.mark.parametrize(
    "path", sorted({*libraries.START_UPS, *libraries.JOB_PAUSES, *map(".".join, EXIT_WAITS)})
)
def test_function_that_is_recognized_on_a_stack_exists(path):
    module, _, name = path.rpartition(".")
    assert name in {each.co_name for each in functions_of(module)}


@pytest.mark.integration
@skip_under_wine("its Python has only the `test` extra, which lacks some of the libraries")
@pytest.mark.parametrize("path", libraries.ACKS + libraries.DISPATCHERS)
def test_method_that_the_test_kit_wraps_exists(path):
    require_module(path.partition(":")[0])
    ((kind, name),) = libraries.imported_methods([path])
    assert name in vars(kind)


def source_nodes():
    for package in (minibroker, minibroker_client):
        for path in Path(package.__file__).parent.rglob("*.py"):
            yield from ast.walk(ast.parse(path.read_bytes()))


@pytest.mark.integration
def test_tables_list_each_private_attribute_that_the_source_reads_but_never_defines():
    """A name that the source also defines, such as `_connection`, must be added by hand."""
    read, defined = set(), set()
    for node in source_nodes():
        match node:
            case ast.Attribute(attr=name, ctx=ast.Load()) | ast.Call(
                ast.Name("getattr" | "hasattr"), [_, ast.Constant(name), *_]
            ):
                read.add(name)
            case (
                ast.Attribute(ast.Name("self" | "cls"), name, ast.Store())
                | ast.Name(name, ast.Store())
                | ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.ClassDef(name)
            ):
                defined.add(name)
    tables = IN_MODULES, ON_INSTANCES, IN_STANDARD_SOURCE, IN_LIBRARY_SOURCE
    listed = " ".join(text for table in tables for text in table.values()).replace(".", " ").split()
    private = {each for each in read - defined if each.startswith("_") and each[-2:] != "__"}
    assert private - {*listed, *NOT_PRIVATE, *OWN_NAMES} == set()
