"""Every command and function that takes a data directory accepts `file:` URLs, and no others."""

from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.common.file_urls import data_directory, directory_of
from minibroker.node.option_table import OPTIONS

from ..support.platforms import requires
from .directories import prepare, stored

SPELLINGS = ["file:{}", "FILE:./{}", "file://./{}", "minibroker+file:{}", "{url}/{}"]
[DATA_OPTION] = [each for each in OPTIONS if each.name == "data"]


@pytest.fixture(autouse=True)
def saved(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return prepare(tmp_path / "shop", 1)


def names():
    return sorted(each.name for each in Path().iterdir())


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_file_url_names_the_same_directory_as_for_the_client(spelling, saved, tmp_path):
    shop, copy, snapshot = (
        spelling.format(each, url=tmp_path.as_uri()) for each in ("shop", "copy", "snapshot")
    )
    assert main(["backup", f"{shop}?disk_limit=500MB", copy]) == 0
    assert main(["log", "check", shop]) == 0
    assert Path(DATA_OPTION.parse(shop)) == tmp_path / "shop"
    with Broker(data=shop) as broker:
        broker.snapshot(snapshot)
    assert names() == ["copy", "shop", "snapshot"]
    assert stored(tmp_path / "copy") == stored(tmp_path / "snapshot") == saved


@pytest.mark.parametrize(
    "command",
    [
        "backup shop s3://bucket/monday",
        "backup s3://bucket/monday copy",
        "log check s3://bucket/monday",
        "log dump s3://bucket/monday",
        "log repair s3://bucket/monday",
        "definitions export --data s3://bucket/monday out.json",
        "serve --port 0 --data s3://bucket/monday",
    ],
)
def test_command_rejects_another_scheme(command, capsys):
    try:
        status = main(command.split())
    except SystemExit as error:
        status = error.code
    assert (status, names()) == (2, ["shop"])
    assert "s3:// URLs are not supported" in capsys.readouterr().err


def test_broker_rejects_another_scheme():
    with pytest.raises(ValueError, match="memory:// URLs are not supported"):
        Broker(data="memory://")
    with Broker(data="shop") as broker, pytest.raises(ValueError, match="s3:// URLs"):
        broker.snapshot("s3://bucket/monday")
    assert names() == ["shop"]


def test_broker_rejects_the_options_of_a_url():
    with pytest.raises(ValueError, match="remove disk_limit from the URL"):
        Broker(data="file:shop?disk_limit=1MB")


@pytest.mark.parametrize("path", ["C:/shop", "C://shop", r"c:\shop", "at-12:00", "a/b://c", "file"])
def test_path_with_a_colon_is_not_a_url(path):
    assert directory_of(path) == data_directory(path) == path


@requires("colons in file names")
@pytest.mark.parametrize("name", ["s3://bucket/monday", "file:old", "file:///old"])
def test_directory_that_is_named_like_a_url_must_be_given_as_a_path(name, tmp_path, capsys):
    saved = prepare(tmp_path / name, 2)
    with pytest.raises(ValueError, match=f"write ./{name} to use that directory"):
        Broker(data=name)
    assert main(["log", "check", name]) == 2
    assert f"write ./{name}" in capsys.readouterr().err
    with Broker(data=f"./{name}") as broker:
        broker.snapshot("copy")
    assert stored(tmp_path / "copy") == saved
    assert main(["log", "check", f"./{name}"]) == 0
