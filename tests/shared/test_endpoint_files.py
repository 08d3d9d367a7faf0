"""The files that contain the address of a shared data directory's broker."""

from minibroker.shared.files import PORT_FILE, remove_endpoints


def test_the_port_file_is_removed_although_a_client_is_reading_it(tmp_path, monkeypatch):
    path = tmp_path / PORT_FILE
    path.write_text("1")
    with path.open() as reader:
        monkeypatch.setattr("minibroker.storage.segments.windows.RETRY_TIMEOUT", 60)
        monkeypatch.setattr("time.sleep", lambda _: reader.close())
        remove_endpoints(tmp_path)
    assert not path.exists()
