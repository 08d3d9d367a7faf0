from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.backends.nats.streams import bucket_name, stream_names

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=300)
ODD = st.text("aA.%+/_-~* >\\\t\n\0é€", max_size=5)


def test_a_plain_name_stays_readable() -> None:
    names = stream_names("my_queue-1", "minibroker")
    assert names == (
        "minibroker+my_queue-1",
        "minibroker.my_queue-1",
        "minibroker.my_queue-1.later",
    )


def test_invalid_characters_are_percent_encoded() -> None:
    assert stream_names("a b.c", "x").subject == "x.a%20b%2Ec"
    assert stream_names("a.*>\\/é", "x").stream == "x+a%2E%2A%3E%5C%2F%C3%A9"
    assert stream_names("", "x").subject == "x.%"


@given(TEXTS, TEXTS)
def test_every_string_gives_valid_names(queue: str, prefix: str) -> None:
    names = stream_names(queue, prefix)
    assert re.fullmatch(r"[^\s.*>/\\\0]{1,255}", names.stream)
    assert re.fullmatch(r"[!-~]+", names.subject)
    assert len(names.subject.split(".")) == 2
    assert not set("*>") & set(names.subject)
    assert re.fullmatch(r"[A-Za-z0-9_-]+", bucket_name(prefix))


@given(st.tuples(ODD, ODD), st.tuples(ODD, ODD))
def test_different_strings_give_different_names(
    one: tuple[str, str], other: tuple[str, str]
) -> None:
    same = one == other
    assert (stream_names(*one).stream == stream_names(*other).stream) == same
    assert (stream_names(*one).subject == stream_names(*other).subject) == same
    assert (bucket_name(one[1]) == bucket_name(other[1])) == (one[1] == other[1])


def test_long_names_with_a_common_prefix_differ() -> None:
    one, other = stream_names("q" * 254 + "1", "x"), stream_names("q" * 254 + "2", "x")
    assert one.stream != other.stream
    assert len(one.stream) == 200
