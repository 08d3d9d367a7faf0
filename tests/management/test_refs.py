"""Requests that name their messages by ref change those messages, or nothing."""

import pytest

from minibroker import Broker, Properties
from minibroker.model.flow_control import DISK
from minibroker_client import JobClient, Worker

from ..client.workers.flavours import Gate
from ..support.waiting import wait_until

Q = "/queues/%2F/q"
PLAIN = Properties()
FAILURE = Properties(message_id="same", headers={"x-original-queue": "q"})


@pytest.fixture
def broker(request, clock, tmp_path):
    """Yield a broker in memory that delays jobs in stages, or one on disk with a timer."""
    data = tmp_path if getattr(request, "param", "") == "disk" else None
    with Broker(data=data, clock=clock, history=10) as broker:
        broker._model.stands_in_for_rabbitmq = data is None
        yield broker


@pytest.fixture
def channel(broker):
    channel = broker.connect().channel()
    for name in ("q", "q.dead", "other"):
        channel.declare_queue(name, durable=True)
    return channel


def fill(channel, *bodies, queue="q", properties=PLAIN):
    for body in bodies:
        channel.publish("", queue, body.encode(), properties)


def listed(api, verb="peek", **fields):
    return api("POST", f"{Q}/{verb}", fields).json["messages"]


def bodies(api, verb="peek", **fields):
    return [each["payload"] for each in listed(api, verb, **fields)]


@pytest.mark.parametrize("verb", ["delete", "move", "copy", "requeue", "resend", "peek"])
def test_a_ref_from_an_earlier_queue_selects_nothing(api, channel, verb):
    fill(channel, "same")
    [old] = listed(api)
    channel.delete_queue("q")
    channel.declare_queue("q")
    fill(channel, "same")
    target = {"to": "other"} if verb in {"move", "copy"} else {}
    selections = [{"numbers": [old["ref"]]}, {"up_to": old["ref"]}]
    for each in [{"number": old["ref"]}] if verb in {"resend", "peek"} else selections:
        response = api("POST", f"{Q}/{verb}", each | target)
        assert (response.status, response.json["error"]) == (410, "gone")
    assert api("DELETE", f"{Q}?ref={old['ref']}").status == 410
    assert (bodies(api), api.get("/queues/%2F/other")["messages"]) == (["same"], 0)


def test_refs_select_their_messages_and_report_those_that_have_left(api, channel):
    fill(channel, "a", "b", "c")
    first, second, _ = (each["ref"] for each in listed(api))
    channel.get("q", no_ack=True)
    result = api("POST", f"{Q}/delete", {"numbers": [first, second]}).json
    assert (result["count"], result["left"][0]["count"], bodies(api)) == (1, 1, ["c"])
    assert api("POST", f"{Q}/resend", {"number": first}).status == 410
    assert "expected a ref" in api("POST", f"{Q}/delete", {"numbers": ["third"]}).reason


@pytest.mark.parametrize("later", [(), ("new", "newer")])
def test_a_confirmed_count_covers_no_later_message(api, channel, later):
    fill(channel, "a", "b", "c")
    bound = api.get(Q)["last_ref"]
    channel.get("q", no_ack=True)
    fill(channel, *later)
    assert api("POST", f"{Q}/delete", {"up_to": bound, "limit": 3}).json["count"] == 2
    assert bodies(api) == list(later)


@pytest.mark.parametrize("verb", ["delete", "purge-jobs"])
@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_confirmed_count_covers_the_counted_messages_despite_requeues(api, channel, verb, kind):
    channel.delete_queue("q")
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    fill(channel, "unacked", "counted", "unacked too", "counted too")
    first, second, third = (channel.get("q").entry.tag for _ in range(3))
    channel.reject(second, requeue=True)
    bound = api.get(Q)["last_ref"]
    for tag in (channel.get("q").entry.tag, first, third):
        channel.reject(tag, requeue=True)
    selection = {"up_to": bound} if verb == "delete" else {"up_to": [bound], "state": "ready"}
    assert api("POST", f"{Q}/{verb}", selection | {"limit": 2}).json["count"] == 2
    assert bodies(api) == ["unacked", "unacked too"]


def test_a_bounded_purge_works_while_the_disk_blocks_publishers(api, broker, channel):
    fill(channel, "a")
    with broker._model.lock:
        broker._model.flow_control.block(DISK, lambda: DISK)
    assert api("POST", f"{Q}/delete", {"up_to": api.get(Q)["last_ref"]}).json["count"] == 1


def test_a_queue_is_not_deleted_with_messages_that_came_later(api, channel):
    fill(channel, "a")
    bound = api.get(Q)["last_ref"]
    channel.get("q", no_ack=True)
    fill(channel, "b")
    assert api("DELETE", f"{Q}?up_to={bound}").status == 409
    channel.get("q", no_ack=True)
    assert api("DELETE", f"{Q}?up_to={bound}").status == 204


def test_a_history_ref_is_valid_in_one_run_of_the_broker(api, channel):
    fill(channel, "a")
    ref = api.get("/history/%2F/1")["ref"]
    assert api("POST", "/history/%2F/1@0/resend", {}).status == 410
    assert api("POST", f"/history/%2F/{ref}/resend", {}).json["routed"]
    assert bodies(api) == ["a", "a"]


def test_one_of_several_failed_jobs_with_an_id_is_changed_once(api, channel):
    fill(channel, "a", "b", "c", queue="q.dead", properties=FAILURE)
    _, second, third = ({"ref": each["ref"]} for each in listed(api, "jobs"))
    assert api("POST", f"{Q}/cancel", third).status == 410
    assert api("POST", f"{Q}/discard", third).json == {"discarded": True}
    assert api("POST", f"{Q}/retry", second).json == {"retried": True}
    assert api("POST", f"{Q}/retry", second).status == 410
    assert (bodies(api), bodies(api, "jobs", state="failed")) == (["b"], ["a"])


@pytest.mark.parametrize(
    ("broker", "state"),
    [("memory", "ready"), ("memory", "delayed"), ("disk", "delayed")],
    indirect=["broker"],
)
def test_waiting_jobs_are_cancelled_and_purged_as_they_were_listed(api, broker, channel, state):
    with JobClient(broker) as client:

        def send(*numbers):
            for each in numbers:
                client.send("q", each, message_id="same", delay=4096 * (state == "delayed"))

        send(1, 2, 3)
        page = api("POST", f"{Q}/jobs", {"state": state}).json
        assert api("POST", f"{Q}/cancel", {"ref": page["messages"][1]["ref"]}).json["cancelled"]
        assert bodies(api, "jobs") == ["1", "3"]
        send(4, 5)
    purge = {"state": state, "up_to": page["last_refs"], "limit": 3}
    assert api("POST", f"{Q}/purge-jobs", purge).json == {"count": 2}
    assert bodies(api, "jobs") == ["4", "5"]
    assert api("POST", f"{Q}/purge-jobs", purge | {"up_to": ["9@0"]}).status == 410
    purge["up_to"] = api("POST", f"{Q}/jobs", {"state": state}).json["last_refs"]
    assert api("POST", f"{Q}/purge-jobs", purge).json == {"count": 2}


@pytest.mark.parametrize("keep", [60, None])
def test_a_running_job_is_cancelled_only_if_its_handler_keeps_results(api, broker, keep):
    gate, worker = Gate(), Worker(broker, concurrency=2)
    worker.handler("q", keep=keep)(gate)
    with worker, JobClient(broker) as client:
        client.send("q", 1, message_id="same")
        client.send("q", 2, message_id="same")
        wait_until(lambda: len(listed(api, "jobs", state="running")) == 2)
        answer = api("POST", f"{Q}/cancel", {"ref": listed(api, "jobs")[1]["ref"]}).json
        running = bodies(api, "jobs", state="running")
        gate.open()
    assert (answer["cancelled"], running) == ((True, ["1"]) if keep else (False, ["1", "2"]))


def test_delayed_jobs_keep_their_refs_from_stage_to_stage(api, broker, channel, clock):
    with JobClient(broker) as client:
        for body in (1, 2, 2):
            client.send("q", body, message_id="same", delay=900)
            clock.advance("1500ms")
        page = api("POST", f"{Q}/jobs", {"state": "delayed"}).json
        client.send("q", 4, delay=900)
    clock.advance("5m")
    first, second, third = page["messages"]
    assert api("POST", f"{Q}/cancel", {"ref": third["ref"]}).json["cancelled"]
    assert api("POST", f"{Q}/cancel", {"ref": third["ref"]}).status == 410
    assert [each["ref"] for each in listed(api, "jobs")[:2]] == [first["ref"], second["ref"]]
    purge = {"state": "delayed", "up_to": page["last_refs"], "limit": 3}
    assert api("POST", f"{Q}/purge-jobs", purge).json == {"count": 2}
    assert bodies(api, "jobs") == ["4"]


def test_a_dead_letter_of_another_queue_is_not_retried(api, channel):
    to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q.dead"}
    channel.declare_queue("invoices", arguments=to_dead)
    fill(channel, "a", queue="invoices")
    channel.reject(channel.get("invoices").entry.tag, requeue=False)
    response = api("POST", f"{Q}/retry", {"ref": listed(api, "jobs")[0]["ref"]})
    assert ("failed in queue 'invoices'" in response.reason, bodies(api)) == (True, [])


def test_a_search_of_jobs_is_paged_without_gaps(api, channel):
    fill(channel, *(f"{n} {'rare' if n % 200 == 0 else ''}" for n in range(1100)), queue="q.dead")
    found, after = [], None
    while True:
        page = api("POST", f"{Q}/jobs", {"query": "rare", "count": 2, "after": after}).json
        assert len(page["messages"]) <= 2
        found += [each["payload"] for each in page["messages"]]
        if (after := page["next"]) is None:
            break
    assert found == [f"{n} rare" for n in range(0, 1100, 200)]


def test_work_queues_are_listed_with_the_schedules_that_the_user_may_read(api, broker, as_user):
    worker = Worker(broker)
    worker.handler("q", schedule="0 3 * * *", timezone="UTC")(print)
    with worker:
        wait_until(lambda: any(each["schedule"] for each in api.get("/job-queues")))
    [row] = api.get("/job-queues")
    assert (row["counts"], row["schedule"]["rule"]) == (api.get(Q)["job_counts"], "0 3 * * *")
    next_run = {"ref": listed(api, "jobs")[0]["ref"]}
    assert api("POST", f"{Q}/cancel", next_run).json == {"cancelled": False}
    other = as_user("ann")
    broker.set_permissions("ann", "/", configure="", write="", read="")
    assert other.get("/job-queues") == [row | {"schedule": None}]
    assert other("POST", f"{Q}/cancel", next_run).status == 401
