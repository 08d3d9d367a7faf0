"""When an inactive server is pinged, and when it is considered dead."""

from __future__ import annotations

from minibroker_client.bridge.mqtt.client import AnswerTimeout


def test_a_server_is_pinged_after_one_interval_and_lost_after_two() -> None:
    silence = AnswerTimeout(6, 100)
    assert [silence.look(now, 0) for now in (105, 106, 107, 111, 112)] == [
        "",
        "ask",
        "",
        "",
        "lost",
    ]
    assert silence.lasted(112) == 12


def test_a_reply_restarts_the_timer() -> None:
    silence = AnswerTimeout(6, 100)
    assert silence.look(106, 0) == "ask"
    silence.heard(107)
    assert [silence.look(now, 0) for now in (112, 113, 118, 119)] == ["", "ask", "", "lost"]


def test_acknowledged_data_counts_as_activity_but_stuck_data_does_not() -> None:
    silence = AnswerTimeout(6, 100)
    slow = [(100 + number, 9000 - 50 * number) for number in range(100)]
    assert {silence.look(now, unsent) for now, unsent in slow} == {""}
    stuck = [silence.look(now, 9000 + now) for now in (204, 205, 210, 211)]
    assert stuck == ["", "ask", "", "lost"]


def test_an_interval_of_zero_disables_the_check() -> None:
    assert AnswerTimeout(0, 100).look(10_000, 0) == ""


def test_a_tcp_ack_of_the_ping_is_not_a_reply() -> None:
    silence = AnswerTimeout(6, 100)
    looks = [(106, 0), (107, 31), (108, 0), (111, 0), (112, 0)]
    assert [silence.look(now, unsent) for now, unsent in looks] == ["ask", "", "", "", "lost"]
