"""When a silent server is asked, and when it is taken for lost."""

from __future__ import annotations

from minibroker_client.bridge.mqtt.client import AnswerTimeout


def test_a_server_is_asked_after_a_while_and_lost_after_another() -> None:
    silence = AnswerTimeout(6, 100)
    assert [silence.look(now, 0) for now in (105, 106, 107, 111, 112)] == [
        "",
        "ask",
        "",
        "",
        "lost",
    ]
    assert silence.lasted(112) == 12


def test_an_answer_begins_it_anew() -> None:
    silence = AnswerTimeout(6, 100)
    assert silence.look(106, 0) == "ask"
    silence.heard(107)
    assert [silence.look(now, 0) for now in (112, 113, 118, 119)] == ["", "ask", "", "lost"]


def test_data_that_arrives_is_a_sign_of_life_and_data_that_waits_is_none() -> None:
    silence = AnswerTimeout(6, 100)
    slow = [(100 + number, 9000 - 50 * number) for number in range(100)]
    assert {silence.look(now, unsent) for now, unsent in slow} == {""}
    stuck = [silence.look(now, 9000 + now) for now in (204, 205, 210, 211)]
    assert stuck == ["", "ask", "", "lost"]


def test_without_an_interval_it_is_never_lost() -> None:
    assert AnswerTimeout(0, 100).look(10_000, 0) == ""


def test_that_the_question_arrives_is_no_answer() -> None:
    silence = AnswerTimeout(6, 100)
    looks = [(106, 0), (107, 31), (108, 0), (111, 0), (112, 0)]
    assert [silence.look(now, unsent) for now, unsent in looks] == ["ask", "", "", "", "lost"]
