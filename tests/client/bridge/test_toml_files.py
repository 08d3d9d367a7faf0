"""Reading links from a TOML file."""

from __future__ import annotations

from pathlib import Path

import pytest

from minibroker_client.bridge.link import LinkError, link_from_table, read_links

FILE = """
[[link]]
name = "up"
from = "memory://a"
queue = "out"
to = ["memory://b", "memory://c"]
exchange = "readings"
rate = 100
deny_headers = ["x-secret"]
queue_arguments = { x-max-length = 1000, x-overflow = "reject-publish" }

[link.routing_keys]
"sensor.*" = "edge.sensor"

[[link]]
name = "down"
from = "memory://b"
queue = "commands"
to = "memory://a"
exchange = ""
"""


def test_a_file_has_several_links(tmp_path: Path) -> None:
    path = tmp_path / "bridge.toml"
    path.write_text(FILE)
    up, down = read_links(path)
    assert (up.name, up.source, up.target) == ("up", "memory://a", ["memory://b", "memory://c"])
    assert (up.rate, up.routing_keys, up.deny_headers) == (
        100, {"sensor.*": "edge.sensor"}, ["x-secret"],
    )  # fmt: skip
    assert up.queue_arguments == {"x-max-length": 1000, "x-overflow": "reject-publish"}
    assert (down.name, down.queue, down.exchange) == ("down", "commands", "")


@pytest.mark.parametrize(
    ("text", "error_text"),
    [
        ("[[link]\n", "bridge.toml: "),
        ("\x00", "bridge.toml: "),
        ("", "bridge.toml: no [[link]]"),
        ("link = 3", "no [[link]]"),
        ("link = [3]", "bridge.toml: a link must be a table, got 3"),
        ("links = 3", "unknown key 'links' (expected only [[link]] tables)"),
        ('[[link]]\nname = "up"', "link 'up': 'from' is missing"),
        (
            '[[link]]\nsource = "memory://"',
            "unnamed link: unknown setting 'source' (did you mean 'from'?)",
        ),
        ("[[link]]\nconfirm-windw = 1", "'confirm-windw' (did you mean 'confirm_window'?)"),
        ("[[link]]\nto_options = {}", "'to_options' (did you mean 'target_options'?)"),
        ("[[link]]\ncolour = 1", "unknown setting 'colour' (allow_headers, "),
        ('[link]\nfrom = "memory://"', "[link] must be written with double brackets: [[link]]"),
        (
            '[[link]]\nfrom = "memory://"\nqueue = "q"\nto = "x://"\nexchange = ""',
            "to: no transport",
        ),
    ],
)
def test_errors_name_the_file(tmp_path: Path, text: str, error_text: str) -> None:
    path = tmp_path / "bridge.toml"
    path.write_text(text)
    with pytest.raises(LinkError) as caught:
        read_links(path)
    assert str(caught.value).startswith(str(path))
    assert error_text in str(caught.value)


def test_a_missing_file_raises_os_error(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_links(tmp_path / "none.toml")


def test_a_link_can_be_created_from_a_table() -> None:
    table = {"from": "memory://a", "queue": "q", "to": "memory://b", "exchange": ""}
    assert link_from_table(table).source == "memory://a"


def test_a_file_saved_on_windows_can_be_read(tmp_path: Path) -> None:
    file = tmp_path / "links.toml"
    text = '[[link]]\nfrom = "memory://a"\nqueue = "größe"\nto = "memory://b"\nexchange = ""\n'
    file.write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert read_links(file)[0].queue == "größe"


@pytest.mark.parametrize(
    ("setting", "value", "error_text"),
    [
        ("from", "2020-01-01", "from must be a URL"),
        ("from", '{ host = "h", password = "s3cret" }', "from must be a URL"),
        ("to", '["amqp://ann:s3cret@h", 1]', "to must be a URL"),
        ("rate", "9" * 400, "rate must be"),
        ("source_options", "{ heartbeat = 1, prefix = [] }", "option 'prefix' has an invalid"),
        ("target_options", f"{{ heartbeat = {'9' * 400} }}", "heartbeat"),
        ("queue_arguments", "{ a = 07:32:00 }", "queue_arguments: field 'a'"),
        ("opposite", "[" * 5000, "nested too deeply"),
    ],
    ids=lambda text: text[:20],
)
def test_a_value_of_any_type_is_reported_without_passwords(tmp_path, setting, value, error_text):
    link = {"from": '"memory://a"', "queue": '"q"', "to": '"memory://b"', "exchange": '"e"'}
    lines = [f"{name} = {each}" for name, each in {**link, setting: value}.items()]
    (tmp_path / "bridge.toml").write_text("\n".join(["[[link]]", *lines]))
    with pytest.raises(LinkError, match=error_text) as caught:
        read_links(tmp_path / "bridge.toml")
    assert "s3cret" not in str(caught.value)
