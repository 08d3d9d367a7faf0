"""The backend pages' examples that need a configured server, a cluster or the command line."""

import re
import shlex
from contextlib import contextmanager

import pytest

from minibroker.cli import main
from minibroker_client import JobClient, Worker

from ..support.installed import require_module
from ..support.servers.clusters.nats import NatsCluster
from ..support.waiting import TIMEOUT, wait_until
from .example_servers import empty_namespace, with_test_urls
from .manual import example, examples

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("third_party_server")]

require_module("redis")

from ..support.servers.clusters.redis import ManagedRedis, SentinelGroup  # noqa: E402 -- uses redis


def test_the_redis_configuration_allows_jobs_and_stores_them_safely(tmp_path):
    page = "docs/backends/redis.md"
    settings = example(page, "user app"), example(page, "appendonly")
    with ManagedRedis(tmp_path, *settings) as server:
        url = f"redis://app:secret@{server.host}:{server.port}/0"
        exec(with_test_urls(examples(page)[0].text, {"redis": url}), {})
        exec(with_test_urls(examples("docs/backends/overview.md")[0].text, {"redis": url}), {})
        assert server.admin.config_get("appendfsync") == {"appendfsync": "always"}


def test_the_sql_for_long_transactions_finds_one_and_sets_the_timeout(tmp_path):
    script = example("docs/backends/postgresql.md", "pg_stat_activity")
    with empty_namespace("postgresql", tmp_path) as url:
        connect = require_module("psycopg").connect
        with connect(url) as forgotten, connect(url, autocommit=True) as operator:
            forgotten.execute("SELECT 1")
            rows = operator.execute(script.replace("shop", operator.info.dbname)).fetchall()
            assert (forgotten.info.backend_pid, "idle in transaction") in [row[:2] for row in rows]
        with connect(url) as later:
            assert later.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("5min",)


@pytest.mark.parametrize(("kind", "scheme"), [(SentinelGroup, "sentinel"), (NatsCluster, "nats")])
def test_the_cluster_examples_send_a_job(kind, scheme, tmp_path):
    shown = example("docs/backends/clusters.md", f"{scheme}://")
    with kind(tmp_path) as cluster:
        urls = re.sub(r"\?[^;]*", "", cluster.url(cluster.nodes))  # the example sets the options
        code, replaced = re.subn(rf'{scheme}://[^"]*', urls, shown)
        assert replaced == 1
        exec(code, {})


@pytest.fixture
def run_commands(monkeypatch, capsys):
    """Return a function that runs a block of the overview's commands, and returns its output."""

    def run(containing, urls):
        script = with_test_urls(example("docs/backends/overview.md", containing), urls)
        for line in script.splitlines():
            program, *words = shlex.split(line, comments=True)
            if program == "export":
                monkeypatch.setenv(*words[0].split("=", 1))
            else:
                assert (program, main(words)) == ("minibroker", 0), capsys.readouterr()
        return capsys.readouterr().out

    return run


@contextmanager
def failed_job(url):
    """Let a job fail for good, and check afterwards that it runs again."""
    attempts, worker = [], Worker(url)

    @worker.handler("orders", retries=0)
    def fail_once(body):
        attempts.append(body)
        if len(attempts) == 1:
            raise RuntimeError("card declined")

    with JobClient(url) as client:
        client.send("orders", {"order": 7}, message_id="order-7")
    with worker:
        wait_until(lambda: attempts)
    yield
    with worker:
        wait_until(lambda: len(attempts) == 2)


@pytest.mark.parametrize(
    ("name", "containing"),
    [("redis", "minibroker requeue"), ("postgresql", "minibroker retry")],
    ids=["requeue", "retry"],
)
def test_the_commands_show_a_failed_job_and_run_it_again(name, containing, run_commands, tmp_path):
    with empty_namespace(name, tmp_path) as url, failed_job(url):
        assert "card declined" in run_commands(containing, {name: url})


def test_the_command_with_options_lists_the_queues_of_a_prefix(run_commands, tmp_path):
    with empty_namespace("sqs", tmp_path) as url:
        with JobClient(url, transport_options={"region": "eu-west-1", "prefix": "shop"}) as client:
            client.send("orders", {"order": 7}, timeout=TIMEOUT)
        assert "orders" in run_commands("--option", {"sqs": url})
