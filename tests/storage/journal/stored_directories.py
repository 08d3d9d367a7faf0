"""The data directories that earlier releases and format versions wrote."""

import lzma
from base64 import b64decode
from pathlib import Path


def unpack(version: str, data: Path) -> Path:
    """Decode the base64 files of a version into a new data directory."""
    data.mkdir()
    for each in Path(__file__).with_name(version).iterdir():
        content, path = b64decode(each.read_bytes()), data / each.stem
        if path.suffix == ".xz":
            content, path = lzma.decompress(content), path.with_suffix("")
        path.write_bytes(content)
    return data
