"""When an inactive server is pinged, and when it is considered dead."""

from __future__ import annotations

from minibroker_client.bridge.mqtt.client import LivenessMonitor


def test_a_server_is_pinged_after_one_interval_and_lost_after_two() -> None:
    silence = LivenessMonitor(6, 100)
    assert [silence.check(now, 0) for now in (105, 106, 107, 111, 112)] == [
        "",
        "ask",
        "",
        "",
        "lost",
    ]
    assert silence.idle_time(112) == 12


def test_a_reply_restarts_the_timer() -> None:
    silence = LivenessMonitor(6, 100)
    assert silence.check(106, 0) == "ask"
    silence.record_activity(107)
    assert [silence.check(now, 0) for now in (112, 113, 118, 119)] == ["", "ask", "", "lost"]


def test_acknowledged_data_counts_as_activity_but_stuck_data_does_not() -> None:
    silence = LivenessMonitor(6, 100)
    slow = [(100 + number, 9000 - 50 * number) for number in range(100)]
    assert {silence.check(now, unsent) for now, unsent in slow} == {""}
    stuck = [silence.check(now, 9000 + now) for now in (204, 205, 210, 211)]
    assert stuck == ["", "ask", "", "lost"]


def test_an_interval_of_zero_disables_the_check() -> None:
    assert LivenessMonitor(0, 100).check(10_000, 0) == ""


def test_a_tcp_ack_of_the_ping_is_not_a_reply() -> None:
    silence = LivenessMonitor(6, 100)
    checks = [(106, 0), (107, 31), (108, 0), (111, 0), (112, 0)]
    assert [silence.check(now, unsent) for now, unsent in checks] == ["ask", "", "", "", "lost"]
