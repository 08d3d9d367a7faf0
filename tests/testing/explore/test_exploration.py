"""Fault exploration in nested pytest runs: its points, its options and its reports."""

from __future__ import annotations

import re
import shlex

import pytest

from ...support.platforms import requires

pytest_plugins = ["pytester"]

CHARGES = """
    def test_it(broker, start, put):
        charges = []
        start(charges.append)
        put("order 7")
        broker.settle()
        assert charges == ["order 7"]
"""
SEND = """
    def test_it(broker):
        send(broker, "order 7", {})
        broker.assert_published(routing_key="orders", times=1)
        broker.assert_queue("orders", bodies=["order 7"])
"""


def marked(options, test):
    return f"\n    @pytest.mark.broker_explore({options})" + test


def words_of(result):
    return " ".join(result.stdout.str().split())


def test_report_names_the_fault_the_cause_and_a_command_for_that_case(explore):
    result = explore(CHARGES)
    result.assert_outcomes(failed=1)
    text = words_of(result)
    assert (
        "dropped before the broker had received the ack of the message 'order 7' from queue" in text
    )
    assert "the message 'order 7' was handled twice: make the handler idempotent" in text
    assert "requeued to queue 'orders'" in text
    assert re.search(r"1\. not idempotent \(orders\) Likely cause: ", text)
    assert "Same cause: crash-before-ack:orders:1" in text
    assert "4 points explored in 1 test (7 reruns), 0 skipped: 1 problem found" in text
    _, *arguments = shlex.split(re.search("Rerun: (.*)", result.stdout.str())[1])
    again = explore(CHARGES, *arguments, option=None)
    again.stdout.fnmatch_lines([">*assert charges == *", "1 point explored in 1 test*"])


@pytest.mark.integration
class TestPoints:
    def test_reruns_do_not_grow_with_similar_messages(self, explore):
        result = explore(
            """
            @pytest.mark.parametrize("count", [3, 30])
            def test_it(broker, start, put, count):
                invoices = set()
                start(lambda order: send(broker, order, "invoices"))
                start(invoices.add, "invoices")
                for number in range(count):
                    put(number)
                broker.settle()
                assert invoices == set(range(count))
            """
        )
        result.assert_outcomes(passed=2)
        result.stdout.fnmatch_lines(["48 points explored in 2 tests (54 reruns), 348 skipped*"])

    def test_fixtures_are_fresh_but_wider_ones_are_set_up_once(self, explore):
        result = explore(
            """
            calls = []

            @pytest.fixture(scope="module")
            def wide():
                calls.append("set up")
                yield
                raise LookupError(f"torn down after {calls}")

            class TestIt:
                def test_it(self, broker, wide, tmp_path):
                    assert not vars(self) and not list(tmp_path.iterdir())
                    self.file = (tmp_path / "used").touch()
                    send(broker, "order 7")
            """
        )
        result.assert_outcomes(passed=1, errors=1)
        result.stdout.fnmatch_lines(["*torn down after [[]'set up'[]]", "6 points explored*"])

    def test_own_set_up_and_checks_are_not_affected(self, explore):
        result = explore(
            """
            import pika

            @pytest.fixture
            def earlier(broker):
                send(broker, "sent by a fixture", "earlier", attempts=1)

            def test_it(broker, earlier, start):
                start(lambda order: send(broker, order, "", exchange="amq.fanout", declare=[]))
                with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
                    channel = connection.channel()
                    results = channel.queue_declare("", exclusive=True).method.queue
                    channel.queue_bind(results, "amq.fanout")
                    channel.basic_publish("", "orders", b"transient")
                    broker.settle()
                    assert channel.basic_get(results, auto_ack=True)[2] == b"transient"
                    assert channel.basic_get(results)[2] is None
            """
        )
        result.assert_outcomes(passed=1)
        result.stdout.fnmatch_lines(
            ["9 points explored in 1 test*", "*5 skipped: the event occurs in a fixture*"]
        )

    @pytest.mark.sample(2)
    @pytest.mark.parametrize(
        "test",
        [
            "def test_it(broker_vhost): check(broker_vhost, broker_vhost.url)",
            "def test_it(broker_server): check(broker_server, broker_server)",
            "def test_it():\n with TestBroker() as it: check(it, it)",
            "class TestIt(BrokerTestCase):\n def test_it(self): check(self.broker, self.broker)",
            "@pytest.mark.broker(data=True)\ndef test_it(broker): check(broker, broker)",
        ],
        ids=["broker_vhost", "broker_server", "own broker", "unittest", "data directory"],
    )
    def test_each_kind_of_broker_is_explored(self, explore, test):
        result = explore(
            "from minibroker.testing import BrokerTestCase\n"
            "def check(broker, target):\n"
            "    send(target, 7, delivery_mode=1)\n"
            "    broker.assert_queue('orders', ready=1)\n" + test
        )
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: transient message"])


@pytest.mark.integration
class TestCorrectPrograms:
    def test_consumer_may_start_after_the_publish(self, explore):
        tests = """
            def test_it(broker, broker_consumer):
                orders, stop = set(), threading.Event()
                send(broker, 7)
                broker_consumer(keep_consuming, broker, orders.add, "orders", stop, stop=stop.set)
                send(broker, 8)
                broker.settle()
                assert orders == {7, 8}
        """
        explore(tests).assert_outcomes(passed=1)

    def test_dead_letter_of_a_duplicate_is_hidden(self, explore):
        tests = """
            def test_it(broker, broker_clock):
                channel = broker.connect().channel()
                channel.declare_queue("dead", durable=True)
                to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
                channel.declare_queue("orders", durable=True, arguments=to_dead)
                send(broker, 7, declare=[], expiration=1)
                broker_clock.advance("1s")
                broker.assert_dead_lettered("orders", times=1)
                broker.assert_queue("dead", bodies=[7])
        """
        explore(tests).assert_outcomes(passed=1)

    def test_worker_with_retries_and_the_tests_own_rpc_client(self, explore):
        tests = """
            from minibroker_client import JobClient, Worker

            def test_it(broker, broker_clock):
                worker = Worker(broker, transport_options={"interval_start": 0.01})
                worker.handler("orders", retries=1, backoff=60)(lambda order: 1 / order)
                with worker, JobClient(broker) as client:
                    client.send("orders", 0)
                    broker_clock.advance("1m")
                    broker.assert_queue("orders.dead", bodies=[0])
        """
        result = explore(tests)
        result.assert_outcomes(passed=1)
        result.stdout.fnmatch_lines(["*skipped: only a consumer that broker_consumer runs*"])

    @pytest.mark.full
    def test_worker_with_a_schedule_and_results(self, explore):
        tests = """
            from minibroker_client import JobClient, Worker

            def test_it(broker, broker_clock):
                worker = Worker(broker, transport_options={"interval_start": 0.01})
                client = JobClient(broker, transport_options={"interval_start": 0.01})
                worker.handler("index", keep=60)(abs)

                @worker.handler("scan", schedule=2, retries=3, backoff=0)
                def scan(due):
                    client.send("index", -7, message_id="a", unique="waiting")

                broker_clock.advance("1s")  # so that the second run uses another delay queue
                with client, worker:
                    broker_clock.advance("1s")
                    assert client.job("index", "a").result == 7
        """
        explore(tests).assert_outcomes(passed=1)


@pytest.mark.integration
class TestDiagnosis:
    def test_retry_with_a_new_message_id(self, explore):
        tests = """
            import contextlib, uuid

            def test_it(broker, broker_consumer):
                seen = set()

                def collect():
                    channel = broker.connect().channel()
                    channel.declare_queue("orders", durable=True)
                    channel.consume("orders")
                    while entry := channel.connection.drain():
                        seen.add(entry.message.properties.message_id)
                        channel.ack(entry.tag)

                broker_consumer(collect)
                while True:
                    with contextlib.suppress(Exception):
                        send(broker, 7, attempts=1, message_id=str(uuid.uuid4()))
                        break
                broker.settle()
                assert len(seen) == 1
        """
        result = explore(tests, "--minibroker-case=lose-confirm:orders:1")
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: new message ID"])

    @pytest.mark.parametrize(
        ("cause", "subscribe", "handle"),
        [
            ("not idempotent", "pass", "channel.reject(entry.tag, False) if seen else ack()"),
            ("leaked consumer", "connections[1:] and channel.consume('orders')", "ack()"),
            ("stale delivery tag", "len(connections) == 2 and channel.ack(1)", "ack()"),
        ],
        ids=["rejects the duplicate", "subscribes twice", "acks an old tag"],
    )
    def test_bug_that_appears_after_a_reconnect(self, explore, cause, subscribe, handle):
        tests = f"""
            from minibroker.errors import AMQPError

            def test_it(broker, broker_consumer, put):
                seen, connections, stop = [], [], threading.Event()

                def serve():
                    channel = connections[-1].channel()
                    channel.declare_queue("orders", durable=True)
                    {subscribe}
                    channel.consume("orders")
                    while not stop.is_set():
                        with suppress(TimeoutError):
                            entry = channel.connection.drain(0.01)
                            ack = lambda: channel.ack(entry.tag)
                            try:
                                {handle}
                            finally:
                                seen.append(entry)

                def main():
                    while not stop.is_set():
                        with suppress(AMQPError), broker.connect() as connection:
                            connections.append(connection)
                            serve()

                broker_consumer(main, stop=stop.set)
                put(7)
                broker.settle()
                assert len(seen) == 1
        """
        result = explore(tests, "--minibroker-case=lose-ack:orders:1")
        result.stdout.fnmatch_lines([f"fault exploration found 1 problem: {cause}"])

    def test_unused_transient_exchange_is_not_blamed(self, explore):
        tests = """
            def test_it(broker, broker_consumer, put):
                def main():
                    broker.connect().channel().declare_exchange("metrics", "fanout")
                    consume(broker, orders.add)

                orders = set()
                broker_consumer(main)
                put(7)
                broker.settle()
                assert orders == {7}
        """
        result = explore(tests, "--minibroker-case=restart-before-delivery:orders:1")
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: no reconnect"])

    @pytest.mark.sample(1)
    @pytest.mark.parametrize(
        ("handle", "check", "summary"),
        [
            ("entry.redelivered or done.append(7)", "done", "*1 problem: skipped redelivery*"),
            ("done.append(entry)", "not done[0].redelivered", "*assert it in the test*"),
        ],
        ids=["handler skips it", "test asserts it"],
    )
    def test_dependence_on_the_redelivered_flag_is_named(self, explore, handle, check, summary):
        tests = f"""
            def test_it(broker, broker_consumer, put):
                def main():
                    while True:
                        with suppress(Exception):
                            channel = broker.connect().channel()
                            channel.declare_queue("orders", durable=True)
                            channel.consume("orders")
                            while entry := channel.connection.drain():
                                {handle}
                                channel.ack(entry.tag)

                done = []
                broker_consumer(main)
                put(7)
                broker.settle()
                assert {check}
        """
        result = explore(tests, "--minibroker-case=restart-before-delivery:orders:1")
        pytest.LineMatcher([words_of(result)]).fnmatch_lines([summary])

    def test_message_lost_with_its_queue_in_a_crash_is_no_early_ack(self, explore):
        tests = """
            def test_it(broker, broker_consumer, put):
                def main():
                    channel = broker.connect().channel()
                    channel.declare_queue("orders", durable=True, auto_delete=True)
                    channel.qos(1), channel.consume("orders")
                    while entry := channel.connection.drain():
                        done.append(entry)
                        channel.ack(entry.tag)

                done = []
                broker_consumer(main)
                with broker._model.lock:
                    put(7), put(8)
                broker.settle()
                assert len(done) == 2
        """
        result = explore(tests, "--minibroker-case=crash-after-ack:orders:1")
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: temporary queue"])

    def test_counting_calls_after_a_correct_requeue_is_explained(self, explore):
        tests = """
            from minibroker_client import Queue
            from service import connect

            def test_it(broker, broker_consumer, put):
                def handle(order, message):
                    calls.append(order)
                    try:
                        send(broker, order, "invoices", attempts=1)
                    except MiniBrokerClientError:
                        return message.requeue()
                    message.ack()

                def main():
                    with connect(broker) as connection:
                        connection.Consumer(Queue("orders"), callbacks=[handle]).consume()
                        while True:
                            connection.drain_events()

                calls = []
                broker_consumer(main)
                put(7)
                broker.settle()
                assert calls == [7]
        """
        result = explore(tests, "--minibroker-case=nack:invoices:1")
        result.assert_outcomes(failed=1)
        assert re.search("requeued correctly.* If the test counts the handler's", words_of(result))

    def test_changed_order_is_mentioned(self, explore):
        tests = """
            def test_it(broker):
                waiting = [1, 2]
                for number in waiting:
                    try:
                        send(broker, number, attempts=1)
                    except MiniBrokerClientError:
                        waiting.append(number)
                broker.assert_queue("orders", bodies=[1, 2])
        """
        result = explore(tests, "--minibroker-case=nack:orders:1")
        assert "changed the order of the messages for 'orders'" in words_of(result)

    def test_deduplication_that_skips_the_publish(self, explore):
        tests = """
            def test_it(broker, start, put):
                seen = set()

                def bill(order):
                    if order not in seen:
                        seen.add(order)
                        send(broker, order, "invoices", attempts=1)

                start(bill)
                put(7)
                broker.settle()
                broker.assert_published(routing_key="invoices")
        """
        explore(tests).stdout.fnmatch_lines(["*found 1 problem: skipped redelivery"])


@pytest.mark.integration
class TestOptions:
    @pytest.mark.parametrize("strict", [True, False])
    def test_known_finding_can_be_marked_as_expected(self, explore, strict):
        result = explore(f"\n    @pytest.mark.xfail(strict={strict})" + CHARGES)
        result.assert_outcomes(xfailed=1)

    def test_subtests_of_reruns_are_not_reported(self, explore):
        tests = CHARGES.replace("put)", "put, subtests)").replace(
            "assert", "with subtests.test(): assert"
        )
        result = explore(tests)
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: not idempotent"])
        result.stdout.no_fnmatch_line("*SUBFAILED*")

    def test_pattern_that_matches_nothing_is_reported(self, explore):
        result = explore(marked("exclude_queues=['ordres', 'o*']", CHARGES))
        warnings = [line for line in result.outlines if line.startswith("warning")]
        assert warnings == ["warning: 'ordres' in exclude_queues matched nothing in any test"]

    @pytest.mark.sample(2)
    @pytest.mark.parametrize(
        ("options", "summary"),
        [
            ("exclude_faults=['lose-ack', 'crash']", "1 point explored*3 skipped: no problem*"),
            ("exclude_queues=['ord*']", "nothing was explored"),
            ("exclude_connections=['connection *']", "nothing was explored"),
            ("skip=True", "not explored, because its broker_explore marker has skip=True:"),
        ],
    )
    def test_exclusions(self, explore, options, summary):
        result = explore(marked(f"always=False, {options}", CHARGES))
        result.assert_outcomes(passed=1)
        result.stdout.fnmatch_lines([summary])

    def test_marker_explores_without_the_option_unless_always_is_false(self, explore):
        explore(marked("", CHARGES), option=None).assert_outcomes(failed=1)
        for options in "always=False", "skip=True":
            result = explore(marked(options, CHARGES), option=None)
            result.assert_outcomes(passed=1)
            result.stdout.no_fnmatch_line("*fault exploration*")

    def test_duplicates_are_hidden_unless_exactly_once_is_required(self, explore):
        explore(SEND.format("")).assert_outcomes(passed=1)
        result = explore(marked("exactly_once=True", SEND.format("")))
        result.stdout.fnmatch_lines(["fault exploration found 1 problem: published twice"])

    def test_equal_messages_of_the_happy_path_are_not_hidden(self, explore):
        tests = """
            def test_it(broker):
                send(broker, "ping"), send(broker, "ping")
                broker.assert_queue("orders", bodies=["ping", "ping"])
        """
        explore(tests).assert_outcomes(passed=1)

    @pytest.mark.parametrize(
        "body", ["'done'", "time.perf_counter_ns()"], ids=["same body", "changing body"]
    )
    def test_copies_are_recognized_by_their_message_id(self, explore, body):
        tests = f"""
            import time

            def test_it(broker):
                for name in "ab":
                    while True:
                        with suppress(MiniBrokerClientError):
                            send(broker, {body}, attempts=1, message_id=name)
                            break
                assert [m.properties.message_id for m in broker.messages("orders")] == ["a", "b"]
        """
        explore(tests).assert_outcomes(passed=1)

    def test_error_that_reaches_the_caller_is_a_note_by_default(self, explore):
        test = SEND.format("attempts=1")
        result = explore(test)
        result.assert_outcomes(passed=1)
        result.stdout.fnmatch_lines(["Note: error in the caller (orders)", "*found, 1 note,*"])
        explore(marked("allow_publish_errors=False", test)).stdout.fnmatch_lines(
            ["fault exploration found 1 problem: error in the caller"]
        )

    @pytest.mark.sample(1)
    @pytest.mark.parametrize(
        ("status", "summary"), [(503, "*found, 1 note,*"), (202, "*problem found")]
    )
    def test_failure_that_is_reported_in_a_result_is_a_note(self, explore, status, summary):
        tests = f"""
            def post(broker):
                try:
                    send(broker, 7, attempts=1)
                except MiniBrokerClientError:
                    return {status}
                return 202

            def test_it(broker):
                assert post(broker) == 202
                broker.assert_queue("orders", bodies=[7])
        """
        result = explore(tests, "--minibroker-case=nack:orders:1")
        result.stdout.fnmatch_lines([summary])
        assert result.ret == (status == 202)

    def test_consumer_that_exits_needs_a_supervisor(self, explore):
        test = """
    def test_it(broker, broker_consumer, put):
        orders = set()
        broker_consumer(consume, broker, orders.add)
        put(7)
        broker.settle()
        assert orders == {7}
"""
        explore(test).stdout.fnmatch_lines(["fault exploration found 1 problem: no reconnect"])
        explore(marked("supervised=True", test)).assert_outcomes(passed=1)

    def test_connection_of_the_test_can_be_included(self, explore):
        test = """
    def test_it(broker, put):
        put(7)
        broker.assert_published(body=7)
"""
        result = explore(marked("include_connections=['*']", test))
        result.stdout.fnmatch_lines(["Note: error in the caller*", "*Same cause: nack:*"])

    @pytest.mark.parametrize(
        ("options", "text"),
        [
            ("exclude_queue=['a']", "did you mean 'exclude_queues'?"),
            ("exclude_faults=['nak']", "did you mean 'nack'?"),
            ("exclude_queues='orders'", "must be a list, not a single string*"),
            ("reconnect_timeout='5s'", "must be a number of seconds*"),
            ("True", "only keyword arguments are accepted"),
        ],
    )
    def test_invalid_option_is_an_error(self, explore, options, text):
        result = explore(marked(options, CHARGES))
        result.assert_outcomes(errors=1)
        result.stdout.fnmatch_lines([f"@pytest.mark.broker_explore: *{text}"])


@pytest.mark.integration
class TestNothingExplored:
    @pytest.mark.parametrize(
        ("test", "reason"),
        [
            ("def test_it(): pass", "no passing test used a test broker"),
            ("def test_it(broker): pass", "did not publish or receive a message"),
            ("def test_it(put): put(7)", "connections that test code had opened"),
            (
                "@pytest.fixture(scope='module')\ndef own():\n with TestBroker() as it: yield it\n"
                "def test_it(own): send(own, 7)",
                "its own TestBroker outlives the test",
            ),
            (
                "def test_it(broker): broker.faults.after(publish=1).nack(); send(broker, 7)",
                "faults of its own",
            ),
            (
                "left = [1]\ndef test_it(broker): send(broker, 7); left.pop()",
                "second time without a fault",
            ),
        ],
    )
    def test_run_fails_and_gives_the_reason(self, explore, test, reason):
        result = explore(test)
        assert result.ret == pytest.ExitCode.TESTS_FAILED
        assert "nothing was explored" in words_of(result)
        assert reason in words_of(result)
        assert "1 passed, 1 not explored" in result.outlines[-1]

    def test_marked_test_fails(self, explore):
        result = explore("@pytest.mark.broker_explore\ndef test_it(broker): pass", option=None)
        result.assert_outcomes(failed=1)

    def test_unknown_case_is_reported(self, explore):
        result = explore(CHARGES, "--minibroker-case=lose-ack:ordres:1", option=None)
        assert result.ret == pytest.ExitCode.TESTS_FAILED
        assert "it has no case 'lose-ack:ordres:1'" in words_of(result)


@pytest.mark.integration
class TestUndecided:
    def test_failure_that_cannot_be_reproduced_is_undecided(self, explore):
        result = explore(
            """
            runs = []

            def test_it(broker):
                send(broker, 7)
                runs.append(1)
                assert len(runs) != 3
            """
        )
        result.assert_outcomes(passed=1)
        result.stdout.fnmatch_lines(
            ["1. unproven (orders)", "*it failed once*", "*=lose-publish:orders:1"]
        )

    def test_test_that_does_not_wait_for_the_reconnect_is_not_blamed(self, explore):
        result = explore(
            """
            from contextlib import suppress

            @pytest.mark.broker_explore(exclude_faults=["crash", "lose-ack"])
            def test_it(broker, broker_consumer, put):
                handled, test_is_over, stop = (threading.Event() for _ in range(3))

                def reconnect_late():
                    with suppress(Exception):
                        consume(broker, lambda _: handled.set(), stop=stop)
                    interrupted.set()
                    test_is_over.wait()
                    stop.wait(0.2)
                    consume(broker, id, stop=stop)

                interrupted = threading.Event()
                broker_consumer(reconnect_late, stop=stop.set)
                put(7)
                queue = broker.vhosts["/"].queues["orders"]  # a query of the kit would wait
                while not (queue.acked or interrupted.wait(0.01)):
                    pass
                test_is_over.set()
                assert handled.is_set()
            """
        )
        result.stdout.fnmatch_lines(["*1 skipped: undecided*before the application had*"])
        result.stdout.fnmatch_lines(["1. unproven (orders)", "*test cannot decide*", "*settle()*"])

    def test_pass_before_the_redelivery_is_reported(self, explore):
        tests = """
            def test_it(broker, broker_consumer, put):
                def reconnect_late():
                    with suppress(Exception):
                        consume(broker, charges.append, stop=stop)
                    is_away.set()
                    test_is_over.wait()
                    stop.wait(0.1)
                    consume(broker, id, stop=stop)

                charges, (is_away, test_is_over, stop) = [], (threading.Event() for _ in range(3))
                broker_consumer(reconnect_late, stop=stop.set)
                put(7)
                queue = broker.vhosts["/"].queues["orders"]  # a query of the kit would wait
                while queue.unacked:
                    is_away.wait(0.001)
                test_is_over.set()
                assert charges == [7]
        """
        result = explore(tests, "--minibroker-case=lose-ack:orders:1")
        result.stdout.fnmatch_lines(["Note: unproven (orders)", "*ended before the redelivery*"])


@pytest.mark.integration
@requires("SIGALRM")
class TestDeadline:
    def test_rerun_that_waits_forever_shows_its_stacks(self, explore):
        tests = """
            @pytest.mark.broker_explore(rerun_timeout=0.5, exclude_faults=["lose-*", "nack"])
            def test_it(broker):
                send(broker, 7, delivery_mode=1)
                if not broker.messages("orders"):
                    threading.Event().wait()
        """
        result = explore(tests, in_subprocess=True)
        result.stdout.fnmatch_lines(
            ["*transient message", "*did not finish within*", "*Stacks*", "*Event().wait()"]
        )

    @pytest.mark.full
    def test_timeout_does_not_hide_the_other_faults_of_its_queue(self, explore):
        tests = """
            from minibroker_client.exceptions import ConnectionException, MessageNacked

            @pytest.mark.broker_explore(rerun_timeout=1, exclude_faults=["lose-publish", "restart"])
            def test_it(broker):
                try:
                    send(broker, 7, attempts=1)
                except MessageNacked:
                    pass
                except ConnectionException:
                    threading.Event().wait()
                broker.assert_queue("orders", ready=1)
        """
        result = explore(tests, in_subprocess=True)
        result.stdout.fnmatch_lines(["fault exploration found 2 problems: hang, ignored nack"])

    def test_service_that_keeps_reconnecting_and_failing_is_one_problem(self, explore, project):
        project.configure("minibroker_timeout = 1")
        tests = """
            @pytest.mark.broker_explore(exclude_faults=["crash", "restart"])
            def test_it(broker, broker_consumer, put):
                rows = []

                def insert(order):
                    if order in rows:
                        raise KeyError(order)
                    rows.append(order)

                def main():
                    while True:
                        with suppress(Exception):
                            consume(broker, insert)
                        threading.Event().wait(0.01)

                broker_consumer(main)
                put(1), put(2), put(3)
                while len(rows) < 3 or broker.unacked("orders") or broker.messages("orders"):
                    broker.settle(100)
        """
        result = explore(tests, in_subprocess=True)
        result.stdout.fnmatch_lines(["1. reconnect loop (orders)", "2 points*1 problem found"])
