"""The commands that list and change a worker's jobs."""

import secrets

import pytest

from minibroker_client import Connection, JobClient, Worker, progress

from ...client.workers.flavours import Gate
from ...support.servers.shared import shared_server
from ...support.waiting import wait_until
from .conftest import Command


@pytest.mark.parametrize("kind", ["server", pytest.param("file", marks=pytest.mark.integration)])
def test_delayed_jobs_are_counted_listed_and_cancelled(kind, request, tmp_path, capsys):
    if kind == "file":
        url, cli = tmp_path.as_uri(), Command(tmp_path.as_uri(), capsys)
    else:
        url, cli = request.getfixturevalue("broker"), request.getfixturevalue("cli")
    with JobClient(url) as rpc:
        rpc.send("jobs", "later", delay=8192, message_id="b\x1b[2J")
        rpc.send("jobs", {"order": 7}, delay=4096, message_id="a/1")
    titles, jobs, *_ = cli("queues")
    assert (titles.split()[-1], jobs.split()[-1]) == ("delayed", "2")
    _, first, second = cli("delayed", "jobs")
    assert first.split(maxsplit=3)[2:] == ["a/1", '{"order": 7}']
    assert "\x1b" not in second
    assert cli("delayed", "jobs", "--count", "1")[-1].startswith("more jobs follow")
    assert cli("cancel", "jobs", "a/1") == ["cancelled job a/1"]
    assert cli.json("cancel", "jobs", "a/1", status=1) == {"cancelled": False}
    assert [each["payload"] for each in cli.json("delayed", "jobs")["messages"]] == ["later"]


@pytest.fixture
def postgresql_url(third_party_server):
    return f"{shared_server('postgresql').url}?prefix=t{secrets.token_hex(6)}"


@pytest.mark.parametrize("kind", ["server", "postgresql"])
def test_jobs_are_listed_by_state_retried_discarded_and_purged(kind, request, capsys):
    if kind == "server":
        url, cli = request.getfixturevalue("broker"), request.getfixturevalue("cli")
    else:
        url = request.getfixturevalue("postgresql_url")
        cli = Command(url, capsys)
    failure = {"x-original-queue": "jobs", "x-attempts": 3, "x-exception-type": "OSError"}
    with JobClient(url) as rpc:
        ready = rpc.send("jobs", "now")
        rpc.send("jobs", "later", delay=4096)
        rpc.send("jobs.dead", 0, message_id="b")
        rpc.send("jobs", "unwanted", delay=8192, message_id="c")
    with Connection(url) as connection:
        connection.Producer().publish("text", "jobs.dead", message_id="a", headers=failure)
    assert cli("delayed", "jobs", "--count", "1")[-1].startswith("more jobs follow")
    assert cli("delayed", "jobs", "--count", "2")[-1].endswith("unwanted")
    assert cli("cancel", "jobs", "c") == ["cancelled job c"]
    cli("jobs", "misspelled", status=1)
    assert "no queue 'misspelled'" in cli.errors
    counts, _, delayed, waiting, _, failed = cli("jobs", "jobs")
    assert counts == "1 delayed, 1 ready, 0 running, 0 retrying, 2 failed"
    assert (delayed.split()[0], waiting.split()) == ("delayed", ["ready", ready, "0", "now"])
    assert failed.split() == ["failed", "a", "3", "OSError", "text"]
    assert cli("retry", "jobs", "a") == ["retried job a"]
    cli("discard", "jobs", "a", status=1)
    assert "no failed job 'a'" in cli.errors
    cli("retry", "jobs", "a", status=1)
    assert ("to repeat a Celery task" in cli.errors) == (kind == "server")
    assert cli("purge", "jobs", "--waiting") == ["purged the waiting jobs of queue jobs: 3"]
    assert cli.json("jobs", "jobs", "--state", "ready")["messages"] == []
    assert cli("discard", "jobs", "b") == ["discarded job b"]
    assert cli("jobs", "jobs") == ["0 delayed, 0 ready, 0 running, 0 retrying, 0 failed"]


@pytest.mark.parametrize("suffix", ["", "&create=false"])
def test_job_commands_create_no_tables(postgresql_url, capsys, suffix):
    cli = Command(postgresql_url + suffix, capsys)
    for words in (["jobs", "jobs"], ["cancel", "jobs", "a"], ["purge", "jobs", "--waiting"]):
        cli(*words, status=2)
        assert "are missing" in cli.errors


def test_read_permission_is_required(cli, broker):
    broker.connect().channel().declare_queue("jobs")
    broker.add_user("ann", ["management"], password="secret")
    broker.set_permissions("ann", read="")
    cli.url = cli.url.replace("guest:guest@", "").replace("//", "//ann:secret@")
    for words in (
        ["delayed", "jobs"], ["jobs", "jobs"], ["purge", "jobs", "--waiting"],
        *([verb, "jobs", "a"] for verb in ("cancel", "retry", "discard")),
    ):  # fmt: skip
        cli(*words, status=1)
        assert "refused" in cli.errors


def test_delayed_jobs_of_a_deleted_queue_can_be_listed_and_cancelled(cli, broker):
    with JobClient(broker) as rpc:
        rpc.send("jobs", "later", delay=4096, message_id="a")
    broker.connect().channel().delete_queue("jobs")
    assert len(cli("delayed", "jobs")) == 2
    assert cli("cancel", "jobs", "a") == ["cancelled job a"]
    cli("delayed", "jobs", status=1)
    assert "no queue 'jobs'" in cli.errors


@pytest.mark.parametrize("kind", ["server", "postgresql"])
def test_jobs_show_progress_results_and_the_next_run(kind, request, capsys):
    if kind == "server":
        url, cli = request.getfixturevalue("broker"), request.getfixturevalue("cli")
    else:
        url = request.getfixturevalue("postgresql_url")
        cli = Command(url, capsys)
    worker, gate = Worker(url), Gate()
    worker.handler("jobs", keep=600, schedule="0 3 1 1 *", timezone="Asia/Tokyo")(
        lambda body: {"words": 3} if body == "quick" else progress({"é": 40}) or gate(body)
    )
    with worker, JobClient(url) as rpc:
        rpc.send_many("jobs", ["quick", "slow"], message_id=str)
        wait_until(lambda: rpc.job("jobs", "slow").progress)
        counts, schedule, titles, _, running, done = cli("jobs", "jobs")
        found = cli.json("jobs", "jobs", "--id", "slow")
        assert cli("cancel", "jobs", "slow") == ["cancelled job slow"]
        cli("jobs", "jobs", "--id", "slow", status=1)
        gate.open()
    assert counts == "1 delayed, 0 ready, 1 running, 0 retrying, 1 done, 0 failed"
    assert (
        schedule == f"schedule 0 3 1 1 * (Asia/Tokyo), next run at {found['schedule']['next_run']}"
    )
    assert found["schedule"]["next_run"].endswith("-12-31T18:00:00+00:00")
    assert titles.endswith("progress or result")
    assert running.split() == ["running", "slow", "0", "slow", '{"é":', "40}"]
    assert done.split() == ["done", "quick", "0", '{"words":', "3}"]
    assert [each["progress"] for each in found["messages"]] == [{"é": 40}]


def test_refs_select_one_job_or_message_of_this_very_queue(cli, broker):
    with JobClient(broker) as client:
        client.send("jobs", "ready")
        for body in "abc":
            client.send("jobs.dead", body, message_id="same")
    ready, first, second, third = (each["ref"] for each in cli.json("jobs", "jobs")["messages"])
    assert cli("discard", "jobs", "--ref", third) == [f"discarded job {third}"]
    assert cli("move", "jobs.dead", "jobs", "--number", second) == ["1 moved"]
    assert [each["ref"] for each in cli.json("peek", "jobs.dead")["messages"]] == [first]
    cli("delete", "messages", "jobs.dead", ready, status=1)
    assert "nothing was changed" in cli.errors
