"""Kombu's utility functions: each expression has the same value with Kombu and with the client."""

from __future__ import annotations

import copy
import logging
import pickle
import threading
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

import minibroker_client
from minibroker_client import log, utils
from minibroker_client.clocks import LamportClock, timetuple
from minibroker_client.matcher import MatcherNotInstalled, match, register, unregister
from minibroker_client.utils.compat import detect_environment, nested
from minibroker_client.utils.debug import Logwrapped
from minibroker_client.utils.div import emergency_dump_state
from minibroker_client.utils.functional import LRUCache, memoize
from minibroker_client.utils.limits import TokenBucket
from minibroker_client.utils.objects import cached_property

pytest.importorskip("kombu")

EXPRESSIONS = {
    "clocks": """
        [LamportClock(3).forward(), LamportClock(3).adjust(7), str(LamportClock(2))]
        LamportClock().sort_heap([(1, "b"), (2, "a")])
        sorted([timetuple(2, 0, "b"), timetuple(1, 9, "c"), timetuple(2, 9, "a")])
        timetuple(None, 1.0, "b") < timetuple(3, 2.0, "a")
        timetuple(1, 2.0, "c", "d").obj
    """,
    "matcher": """
        [match("a.example", p) for p in ("*.example", "a", "?.ex*")]
        bool(match(b"a.example", r"a\\.", "pcre"))
        match("b", "a", "pcre")
    """,
    "utils.collections": """
        HashedSeq(1, 2), hash(HashedSeq(1, 2)) == hash((1, 2))
        eqhash("a") == hash("a")
    """,
    "utils.compat": """
        next(iter(coro(lambda: iter([1, 2, 3]))()))
        [maybe_fileno(each) for each in (3, None, "x")]
        detect_environment()
    """,
    "utils.encoding": """
        str_to_bytes("ä"), str_to_bytes(b"a"), str_to_bytes(3)
        bytes_to_str(b"\\xff"), bytes_to_str("a"), bytes_to_str(None)
        ensure_bytes("a"), from_utf8("a"), default_encode("a"), default_encoding()
        safe_str("a"), safe_str(b"a"), safe_str(None), safe_str([1]), safe_repr("a")
    """,
    "utils.functional": """
        list(fxrange(1, 5, 2)), list(fxrange(1, 3, 0.5))
        list(fxrangemax(1, None, 1, 10)), list(fxrangemax(1, 3, 1, 10))
        list(fxrangemax(2, 4, 1, 9))
        reprcall("f", (1, "b"), {"c": 2}), reprcall("f", (), {"c": 2}), reprcall("f", [1])
        reprkwargs({}), reprkwargs({"a": "b", "c": 1})
        dictfilter({"a": None, "b": 1}, c=2), dictfilter(a=None)
        [maybe_list(each) for each in (None, "a", 1, {"b": 2}, (1, 2), [3])]
        [is_list(each) for each in ("a", [1], {1}, {"b": 2}, iter([]))]
        maybe_evaluate(lazy(lambda a: a, 3)), maybe_evaluate(4)
        str(lazy(lambda: 5)), lazy(lambda: 6) == 6
        accepts_argument(lambda a, *, b: 0, "b"), accepts_argument(lambda a: 0, "b")
    """,
    "utils.imports": """
        symbol_by_name("os.path:join"), symbol_by_name("os.path.join"), symbol_by_name("json")
        symbol_by_name("short", {"short": "json:dumps"}), symbol_by_name(int)
        symbol_by_name("no.such:thing", default=7), symbol_by_name("json:nothing", default=8)
    """,
    "utils.json": """
        dumps({"a": b"b", "c": [1.5, None]}), dumps([1], indent=1)
        loads('{"a": [1]}'), loads(b'{"a": "b"}')
        loads(memoryview(b"[1]")), loads(bytearray(b"[2]"))
        loads(dumps({"a": b"\\xff"}))
    """,
    "utils.text": """
        [tuple(version_string_as_tuple(each)) for each in ("3", "3.3", "3.3.1a3-40")]
        [tuple(version_string_as_tuple(each)) for each in ("5.2.0rc1", "3.1.1.dev3")]
        fmatch_best("ampq", ["redis", "amqp", "sqs"]), fmatch_best("x", ["redis"])
        escape_regex("a.b c*", white=" ")
    """,
    "utils.time": """
        maybe_s_to_ms(1.5), maybe_s_to_ms(None), maybe_s_to_ms(3)
    """,
    "utils.url": """
        as_url("amqp", "h", 5672, "u", "p/w", "v")
        as_url("amqp", "h", user="u", password="p", sanitize=True)
        sanitize_url("amqp://u:secret@h:1/v")
        maybe_sanitize_url("no url"), maybe_sanitize_url(None)
        tuple(url_to_parts("amqp://u:p%2F@h:1/v%2Fw?a=b")), tuple(url_to_parts("redis://"))
        parse_url("amqp://u:p@h:1/v")["password"]
        parse_ssl_cert_reqs("CERT_OPTIONAL"), parse_ssl_cert_reqs("none")
        safequote("a/b")
    """,
}  # fmt: skip


@pytest.mark.parametrize(
    ("module", "expression"),
    [
        (name, line.strip())
        for name, lines in EXPRESSIONS.items()
        for line in lines.strip().splitlines()
    ],
)
def test_an_expression_has_the_value_that_it_has_with_kombu(
    module: str, expression: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Celery's logging setup, in an earlier test, sets this to standard error.
    monkeypatch.setattr("kombu.utils.encoding.default_encoding_file", None)
    ours, kombus = (
        eval(expression, dict(vars(import_module(f"{package}.{module}"))))
        for package in ("minibroker_client", "kombu")
    )
    assert ours == kombus


def test_kombus_top_level_utils_names_exist() -> None:
    assert set(import_module("kombu.utils").__all__) == set(utils.__all__)
    assert all(callable(getattr(utils, name)) for name in utils.__all__)
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        _ = utils.nothing


def test_the_version_and_unimported_submodules_are_accessible() -> None:
    assert minibroker_client.__version__
    assert minibroker_client.VERSION >= (5, 7)
    assert minibroker_client.version_info.major == 5
    assert minibroker_client.pidbox.Mailbox
    with pytest.raises(AttributeError, match="no attribute 'hub'"):
        _ = minibroker_client.hub


def test_lru_cache_evicts_the_least_recently_used_key() -> None:
    cache = LRUCache(limit=2)
    cache["a"], cache["b"] = 1, 2
    assert cache["a"] == 1
    cache["c"] = 3
    cache["c"] = 4
    assert (list(cache), list(cache.items())) == (["a", "c"], [("a", 1), ("c", 4)])
    for key in cache:  # reading a key changes the order
        _ = cache[key]
    cache["n"] = 1
    assert (cache.incr("n"), cache["n"]) == (2, "2")
    twin = pickle.loads(pickle.dumps(cache))
    assert (twin.limit, list(twin)) == (2, list(cache))
    assert cache.popitem() == ("n", "2")


def test_memoize_counts_hits_and_misses() -> None:
    calls: list[Any] = []

    @memoize(maxsize=2)
    def double(number: int, *, by: int = 2) -> int:
        calls.append(number)
        return number * by

    assert [double(1), double(1), double(2), double(1, by=3)] == [2, 2, 4, 3]
    assert (calls, double.hits, double.misses) == ([1, 2, 1], 1, 3)
    double.clear()
    assert (double(2), double.hits, double.misses) == (4, 0, 1)


def test_cached_property_is_computed_once_and_calls_its_hooks() -> None:
    log: list[Any] = []

    class Thing:
        @cached_property
        def value(self) -> str:
            log.append("computed")
            return "first"

        @value.setter
        def value(self, new: str) -> str:
            return new.upper()

        @value.deleter
        def value(self, old: str) -> None:
            log.append(f"deleted {old}")

    thing = Thing()
    assert (thing.value, thing.value) == ("first", "first")
    thing.value = "second"
    assert thing.value == "SECOND"
    del thing.value
    del thing.value
    assert (thing.value, log) == ("first", ["computed", "deleted SECOND", "computed"])
    assert isinstance(Thing.value, cached_property)


def test_a_bucket_gives_as_many_tokens_as_it_holds() -> None:
    now = [100.0]
    bucket = TokenBucket(2, capacity=3, monotonic=lambda: now[0])
    assert [bucket.can_consume() for _ in range(4)] == [True, True, True, False]
    assert bucket.expected_time() == 0.5
    now[0] += 0.5
    assert bucket.can_consume()
    now[0] += 60
    assert not bucket.can_consume(4)
    bucket.add("a")
    assert bucket.pop() == "a"


def test_unpicklable_state_is_dumped_as_text(caplog: pytest.LogCaptureFixture) -> None:
    for state, read in (({"a": 1}, pickle.loads), ([threading.Lock()], bytes.decode)):
        path = emergency_dump_state(state)
        assert str(read(Path(path).read_bytes()))[:1] in "{["
        assert path in caplog.text


def test_nested_context_managers_exit_in_order() -> None:
    left: list[str] = []

    class Manager:
        def __init__(self, name: str) -> None:
            self.name = name

        def __enter__(self) -> str:
            return self.name

        def __exit__(self, *_: object) -> None:
            left.append(self.name)

    with nested(Manager("a"), Manager("b")) as names:
        assert names == ["a", "b"]
    assert left == ["b", "a"]
    assert detect_environment() == "default"


def test_events_are_in_the_order_of_their_clocks() -> None:
    clock = LamportClock()
    assert clock.sort_heap([(1, "b"), (1, "a"), (2, "0")]) == (1, "a")
    one, two = timetuple(1, 5.0, "a"), timetuple(2, 4.0, "a")
    assert (one < two, one > two, one <= two, one >= two) == (True, False, True, False)
    assert copy.copy(one) == pickle.loads(pickle.dumps(one)) == one


def test_a_matcher_can_be_registered_and_unregistered() -> None:
    register("end", lambda name, pattern: name.endswith(pattern))
    assert match("a.example", "example", "end")
    unregister("end")
    with pytest.raises(
        MatcherNotInstalled, match=r"unknown matcher 'end' \(available: glob, pcre\)"
    ):
        match("a", "a", "end")


def test_a_class_logs_under_its_name(caplog: pytest.LogCaptureFixture) -> None:
    class Worker(log.LogMixin):
        pass

    caplog.set_level(logging.DEBUG)
    worker = Worker()
    worker.info("took %s of %r", 1, "q")
    worker.debug(1, "b")
    worker.error("failed", exc_info=False)
    log.Log("other").warn(3)
    assert [(each.name, each.getMessage()) for each in caplog.records] == [
        ("Worker", "Worker - took 1 of 'q'"), ("Worker", "Worker - 1 b"),
        ("Worker", "Worker - failed"), ("other", "other - 3"),
    ]  # fmt: skip
    assert worker.is_enabled_for("debug")
    assert (log.get_loglevel("ERROR"), log.LOG_LEVELS[40]) == (40, "ERROR")


def test_calls_of_any_object_can_be_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    logged = Logwrapped([3, 1], ident="{0} ")
    logged.sort(reverse=True)
    assert caplog.messages == ["[3, 1] sort(reverse=True)"]


def test_setup_logging_with_a_file_returns_the_root_logger(tmp_path: Path) -> None:
    path = tmp_path / "log"
    assert log.setup_logging(logfile=str(path)) is logging.getLogger()
