"""Annotations with names that only type checkers import, or that are defined later."""

import sys
from textwrap import dedent
from types import ModuleType

import pytest

from minibroker import Broker
from minibroker_client import JobClient, Worker
from minibroker_client.exceptions import RemoteError
from minibroker_client.utils.functional import accepts_argument

IMPORTS = """
import dataclasses, functools, typing
"""
HANDLERS = {
    "function": "def handle(body: Missing[int]) -> Missing: return body",
    "coroutine": "async def handle(body: missing.Name | None): return body",
    "missing attribute": "def handle(body: typing.Missing): return body",
    "stub-only generic": "def handle(body: int[str]): return body",
    "partial": """
        def first(body: Missing, other: Missing): return body
        handle = functools.partial(first, other=1)
    """,
    "decorated": """
        @functools.cache
        def cached(body: Missing): return body
        handle = functools.wraps(cached)(lambda body: cached(body))
    """,
    "callable object": """
        class Handler:
            def __call__(self, body: Missing): return body
        handle = Handler()
    """,
}
BASES = {
    "dataclass": "@dataclasses.dataclass\nclass Order:",
    "TypedDict": "import typing_extensions\nclass Order(typing_extensions.TypedDict):",
    "NamedTuple": "class Order(typing.NamedTuple):",
    "msgspec": "import msgspec\nclass Order(msgspec.Struct):",
    "pydantic": "import pydantic\nclass Order(pydantic.BaseModel):",
}


@pytest.fixture
def load(monkeypatch):
    """Return a function that runs source code as a module."""

    def run(source):
        monkeypatch.setitem(sys.modules, "application", module := ModuleType("application"))
        exec(IMPORTS + dedent(source), vars(module))
        return module

    return run


@pytest.fixture(params=["msgspec", "pydantic"])
def order_source(request, monkeypatch, base):
    """Return the source of a body type, with only one validation library installed."""
    pytest.importorskip(library := request.param, exc_type=ImportError)  # Wine 8 lacks pydantic
    if (other := "pydantic" if library == "msgspec" else "msgspec") == base:
        pytest.skip(f"requires {other}")
    monkeypatch.setitem(sys.modules, other, None)
    return BASES[base] + "\n    count: Count\n"


@pytest.mark.parametrize("source", HANDLERS.values(), ids=HANDLERS)
def test_handler_runs_without_resolving_its_annotations(load, source):
    with Broker() as broker, JobClient(broker) as client:
        worker = Worker(broker)
        worker.handler("jobs")(load(source).handle)
        with worker:
            assert client.call("jobs", 7) == 7


def test_parameters_of_such_a_handler_are_still_checked(load):
    callback = load("def callback(body: Missing, message: Missing): ...").callback
    with pytest.raises(TypeError, match="must take one argument"):
        Worker("memory://").handler("jobs")(callback)
    assert accepts_argument(callback, "message")
    assert not accepts_argument(callback, "other")


@pytest.mark.parametrize("base", BASES)
def test_body_type_with_an_undefined_name_is_rejected(load, order_source):
    with pytest.raises(TypeError, match=r"cannot validate.*Count"):
        Worker("memory://").handler("jobs", body_type=load(order_source).Order)(repr)


@pytest.mark.parametrize("base", BASES)
def test_body_type_with_a_name_that_is_defined_later_is_validated(load, order_source, base):
    def body(count):
        return [count] if base == "NamedTuple" else {"count": count}

    with Broker() as broker, JobClient(broker) as client:
        worker = Worker(broker)
        worker.handler("jobs", body_type=load(order_source + "Count = int").Order)(bool)
        with worker:
            assert client.call("jobs", body(1))
            with pytest.raises(RemoteError, match="not a valid Order"):
                client.call("jobs", body("many"))


def test_alias_of_an_undefined_name_is_rejected(load):
    with pytest.raises(TypeError, match=r"cannot validate.*Count"):
        Worker("memory://").handler("jobs", body_type=load("type Counts = list[Count]").Counts)(
            repr
        )
