"""The `--minibroker-real` option, tested in nested pytest runs."""

from __future__ import annotations

import pytest

from minibroker import Broker

from ..conftest import Project

pytestmark = (
    pytest.mark.integration
)  # the quick tests cover the same plugin features without a real broker

pytest_plugins = ["pytester"]

TWO_PROCESSES = ("-p", "xdist", "-n", "2")


def run(project: Project, url: str, tests: str, *arguments: str) -> pytest.RunResult:
    run = project.run_in_subprocess if "xdist" in arguments else project.run
    return run(tests, f"--minibroker-real={url}", "-rs", *arguments)


def test_the_same_tests_run_and_each_finds_the_broker_empty(
    project: Project, upstream: Broker, upstream_url: str
) -> None:
    result = run(
        project,
        upstream_url,
        """
        import pika
        import pytest

        @pytest.mark.parametrize("again", [1, 2])
        def test_queue(again, broker, broker_url):
            with pika.BlockingConnection(pika.URLParameters(broker_url)) as connection:
                channel = connection.channel()
                channel.queue_declare("q")
                channel.basic_publish("", "q", b"1")
            broker.settle()
            broker.assert_published(routing_key="q", body=b"1", times=1)
            broker.assert_queue("q", ready=1)

        @pytest.mark.broker(clock="system")
        def test_client(broker, broker_connection, broker_clock):
            broker_connection.SimpleQueue("q").put({"a": 1})
            broker.assert_queue("q", bodies=[{"a": 1}])
            assert broker_clock.now()

        def test_vhost(broker_server, broker_vhost):
            for each in (broker_server, broker_vhost):
                with pika.BlockingConnection(pika.URLParameters(each.url)) as connection:
                    connection.channel().queue_declare("q")
                each.assert_queue("q", ready=0)
        """,
        "--minibroker-profile=rabbitmq-3.10",
        "--minibroker-lint",
    )
    result.assert_outcomes(passed=4)
    result.stdout.fnmatch_lines(["*ignored on a real*--minibroker-profile, --minibroker-lint"])


def test_topology_is_declared_before_each_test_and_not_in_its_history(
    project: Project, upstream: Broker, upstream_url: str
) -> None:
    result = run(
        project,
        upstream_url,
        """
        import pika
        import pytest

        def declare(broker):
            with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
                channel = connection.channel()
                channel.queue_declare("orders", durable=True)
                channel.basic_publish("", "orders", b"0")
            print("once")

        @pytest.fixture(scope="session")
        def broker_topology():
            return declare

        @pytest.mark.parametrize("again", [1, 2])
        def test_each_begins_with_it(broker, broker_url, again):
            broker.assert_not_published()
            with pika.BlockingConnection(pika.URLParameters(broker_url)) as connection:
                connection.channel().basic_publish("", "orders", b"1")
            broker.settle()
            broker.assert_published(times=1)
            broker.assert_queue("orders", bodies=[b"0", b"1"])
        """,
        "-s",
    )
    result.assert_outcomes(passed=2)
    assert result.stdout.str().count("once\n") == 2
    where = upstream_url.partition("@")[2]
    result.stdout.fnmatch_lines([f"minibroker: running tests on RabbitMQ *, amqp://{where}"])
    assert not upstream.vhosts["/"].queues


OTHERS = """
import pytest

def test_clock(broker, broker_clock):
    broker_clock.advance("30m")

def test_in_process(broker):
    with broker.connect():
        pass

@pytest.mark.broker(memory_limit=1000)
def test_marked(broker):
    pass

@pytest.mark.broker_lint
def test_lint(broker):
    pass

@pytest.mark.broker_lint
def test_lint_of_a_vhost(broker_vhost):
    pass

def test_two_places(broker, broker_vhost):
    pass

def test_fails(broker, broker_url, broker_connection):
    broker_connection.SimpleQueue("q").put(1)
    print(broker_url)
    broker.assert_queue("q", ready=2)
"""


def test_skip_reasons_and_failures_never_show_the_password(
    project: Project, upstream_url: str
) -> None:
    result = run(project, upstream_url, OTHERS, "--showlocals", "--tb=long", "-vv")
    result.assert_outcomes(skipped=6, failed=1)
    result.stdout.fnmatch_lines(
        ["E * queue 'q' is not as expected", "E *  ready: 1, expected 2", "*broker activity*"]
    )
    assert "hunter22" not in result.stdout.str() + result.stderr.str()
    result.stdout.fnmatch_lines_random(
        [
            "SKIPPED * broker_clock.advance: the clock of a real broker cannot be advanced *",
            "SKIPPED * broker.connect: a real broker can only be reached by URL; use broker_url *",
            "SKIPPED * @pytest.mark.broker(memory_limit=1000): a test cannot configure *",
            "SKIPPED * broker_lint: *",
            "SKIPPED * broker_vhost together with broker: *",
        ]
    )


def test_celery_tests_are_skipped_with_a_reason(project: Project, upstream_url: str) -> None:
    result = run(
        project,
        upstream_url,
        """
        import pytest
        from celery import Celery
        from minibroker.kombu import use
        from minibroker.testing.celery import follow_clock

        @pytest.fixture
        def app(broker):
            app = Celery("shop", broker="minibroker+memory://")
            with use(broker), follow_clock(app, broker):
                yield app

        def test_in_process(app):
            pass

        def test_over_amqp(broker, broker_url):
            app = Celery("shop", broker=broker_url)
            with follow_clock(app, broker):
                pass
        """,
    )
    result.assert_outcomes(skipped=2)
    result.stdout.fnmatch_lines_random(
        [
            "SKIPPED * broker.connect: a real broker can only be reached by URL; use broker_url *",
            "SKIPPED * broker_clock.advance: the clock of a real broker cannot be advanced *",
        ]
    )


@pytest.mark.sample(1)
@pytest.mark.parametrize("workers", [(), TWO_PROCESSES])
def test_unreachable_broker_is_one_error_for_the_run(
    project: Project, upstream: Broker, workers: tuple[str, ...]
) -> None:
    with upstream.listen(port=0) as server:
        url = server.url.replace("//", "//bob:hunter22@", 1)
    result = run(project, url, "def test_it(broker): pass\ndef test_too(broker): pass", *workers)
    output = result.stdout.str() + result.stderr.str()
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert output.count("cannot connect") == 1
    assert "--minibroker-real: " in output
    assert "Traceback" not in output
    assert "hunter22" not in output


def test_broker_lost_during_the_run_is_one_line_per_test(
    project: Project,
) -> None:
    project.add_conftest(
        """
        from minibroker import Broker

        server = Broker().listen(port=0)

        def pytest_configure(config):
            config.option.minibroker_real = server.url
            config.add_cleanup(server.close)
            config.server = server
        """
    )
    result = run(
        project,
        "amqp://",
        """
        def test_before(broker, broker_connection, request):
            broker_connection.SimpleQueue("q").put(1)
            broker_connection.default_channel.wait_for_confirms()
            request.config.server.close()

        def test_after(broker):
            pass
        """,
    )
    result.assert_outcomes(passed=1, errors=2)
    result.stdout.fnmatch_lines(
        [
            "*ERROR at teardown of test_before*",
            "--minibroker-real: *",
            "*ERROR at setup of test_after*",
            "--minibroker-real: *cannot connect to amqp://*",
        ]
    )
    result.stdout.no_fnmatch_line("*During handling*")


def test_collecting_does_not_connect_to_the_broker(project: Project) -> None:
    result = run(project, "amqp://127.0.0.1:1/", "def test_it(broker): pass", "--collect-only")
    assert result.ret == 0


def test_each_xdist_worker_can_have_its_own_virtual_host(
    project: Project, upstream: Broker, upstream_url: str
) -> None:
    bob = upstream.users.get("bob")
    for name in ("tests-gw0", "tests-gw1"):
        upstream.add_vhost(name)
        bob.permissions[name] = bob.permissions["/"]
    result = run(
        project,
        upstream_url.rstrip("/") + "/tests-{worker}",
        """
        import pytest

        @pytest.mark.parametrize("number", range(4))
        def test_many(number, broker, broker_connection, worker_id):
            broker_connection.SimpleQueue("q").put(number)
            broker.assert_queue("q", ready=1, bodies=[number])
            assert broker.name == f"tests-{worker_id}"
        """,
        *TWO_PROCESSES,
    )
    result.assert_outcomes(passed=4)
