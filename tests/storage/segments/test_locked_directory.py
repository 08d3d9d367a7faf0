"""Changes to an open data directory that the broker survives, or that concern only its lock."""

from contextlib import closing

import pytest

from minibroker.storage.segments import locked
from minibroker.storage.segments.lock import DirectoryLock

from ...durability.applications import EmbeddedBroker
from ...durability.directories import stored
from ...shared.processes import is_locked
from ...support.platforms import requires
from ...support.waiting import wait_until

pytestmark = requires("way to delete or move an open file")


@pytest.fixture
def application(tmp_path):
    with closing(EmbeddedBroker(tmp_path / "data")) as application:
        yield application


def test_deleted_lock_file_is_restored(application, monkeypatch):
    monkeypatch.setattr(locked, "RELOCK_DELAY", 0)
    (application.directory / "lock").unlink()
    application.put(0), application.put(1)
    assert is_locked(application.directory)


def test_broker_stops_writing_if_another_process_has_taken_a_new_lock(application):
    (application.directory / "lock").unlink()
    with DirectoryLock(application.directory):
        assert not application.try_put(0)
        assert "lock file was replaced" in application.broker.blocked


def test_publishing_resumes_when_the_directory_is_moved_back(application, tmp_path):
    application.directory.rename(tmp_path / "moved")
    assert not application.try_put(0)
    (tmp_path / "moved").rename(application.directory)
    application.put(1)
    application.close()
    assert stored(application.directory)[-1] == 1


def test_deleted_segment_is_noticed_after_the_directory_was_unchanged(application):
    files = application.broker._durability._files
    wait_until(lambda: files.verify() or files._verified_version)
    next(application.directory.glob("*.segment")).unlink()
    assert not application.try_put(0)
