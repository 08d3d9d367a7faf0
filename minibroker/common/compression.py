"""The built-in compression codecs, whose decoders stop when their output exceeds a limit.

The client's codec registry and the HTTP API's message viewer both use them. A body must be exactly
one compressed stream. For corrupt data, a decoder raises its own package's exception.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple, Protocol

from .extras import install_command

type Functions = tuple[Callable[[Any], bytes], Callable[[Any, int], bytes]]
"""A codec's `compress(body)` and `decompress(body, max_size)` functions."""

MIN_LZMA_MEMORY = 128 * 1024 * 1024
"""The memory in bytes that lzma may use for any output limit. Its highest preset needs 65 MiB."""


class Codec(NamedTuple):
    """A compression format."""

    name: str
    content_type: str
    """The value of Kombu's `compression` header."""
    aliases: tuple[str, ...]
    load: Callable[[], Functions]
    """Imports the codec's package. Raises `CodecNotInstalled`."""


class CodecNotInstalled(ImportError):
    """A codec's package is missing or too old."""


class IncompleteOutput(ValueError):
    """Decompression stopped before the end of the stream. `output` is the result up to there."""

    def __init__(self, reason: str, output: bytes = b"") -> None:
        super().__init__(reason)
        self.output = output


class OutputTooLarge(IncompleteOutput):
    """The decompressed data exceeds the limit."""

    def __init__(self, max_size: int, output: bytes = b"") -> None:
        super().__init__(f"decompresses to more than {max_size} bytes", output)


# --- Size-limited decoding -----------------------------------------------------------------------


class _Decompressor(Protocol):
    """The interface shared by the bz2, lzma, zlib, lz4 and zstd decompressors."""

    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes | None: ...

    def decompress(self, data: Any, max_length: int, /) -> bytes: ...


def check_size(output: bytes, max_size: int) -> None:
    """Raise `OutputTooLarge` if decompressed data has more than `max_size` bytes."""
    if len(output) > max_size:
        raise OutputTooLarge(max_size, output)


def _checked(output: bytes, max_size: int, eof: bool, unused: bytes | None) -> bytes:
    check_size(output, max_size)
    if not eof:
        raise IncompleteOutput("the compressed data is truncated", output)
    if unused:
        raise ValueError("the compressed data has trailing bytes")
    return output


def _decode_once(decompressor: _Decompressor, body: Any, max_size: int) -> bytes:
    """Decompress in one call, for decompressors that grow their output buffer on demand."""
    output = decompressor.decompress(body, max_size + 1)
    return _checked(output, max_size, decompressor.eof, decompressor.unused_data)


def _zlib_decode(body: Any, max_size: int) -> bytes:
    # Kombu's "gzip" is really the zlib format. wbits=32+15 accepts both zlib and real gzip.
    return _decode_once(zlib.decompressobj(wbits=47), body, max_size)


# --- lz4 -----------------------------------------------------------------------------------------


def _lz4_decode(new: Callable[[], _Decompressor], body: Any, max_size: int) -> bytes:
    # lz4 allocates its whole output limit up front (128 MiB for a 30-byte body), so decompress in
    # steps.
    step = min(max_size + 1, max(65_536, 4 * len(body)))
    decompressor = new()
    parts = [decompressor.decompress(body, step)]
    size = len(parts[0])
    while parts[-1] and not decompressor.eof and size <= max_size:
        parts.append(decompressor.decompress(b"", step))
        size += len(parts[-1])
    return _checked(b"".join(parts), max_size, decompressor.eof, decompressor.unused_data)


# --- zstd ----------------------------------------------------------------------------------------

# RFC 8878, 3.1.1.1.2: decoders should support windows of up to 8 MiB.
_MIN_ZSTD_WINDOW_LOG = 23


def _window_log(max_size: int) -> int:
    """Return the base-2 logarithm of the largest zstd window that a sender may request."""
    return min(max(max_size.bit_length(), _MIN_ZSTD_WINDOW_LOG), 27)


def _check_declared_size(size: int, max_size: int) -> None:
    """Reject a large zstd frame by its header. A small one is decoded, for its partial output."""
    if size > max(max_size, 1 << _MIN_ZSTD_WINDOW_LOG):
        raise OutputTooLarge(max_size)


def _zstd_decode(module: Any, body: Any, max_size: int) -> bytes:
    _check_declared_size(module.get_frame_info(body).decompressed_size or 0, max_size)
    options = {module.DecompressionParameter.window_log_max: _window_log(max_size)}
    return _decode_once(module.ZstdDecompressor(options=options), body, max_size)


# --- brotli --------------------------------------------------------------------------------------


def _brotli_decode(new: Callable[[], Any], body: Any, max_size: int) -> bytes:
    decompressor = new()
    output: bytes = decompressor.process(body, output_buffer_limit=max_size + 1)
    # brotli rejects trailing data itself.
    return _checked(output, max_size, decompressor.is_finished(), b"")


# --- Codec packages, imported on first use -------------------------------------------------------


def _import(name: str, extra: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        hint = install_command(extra) if extra else "use a Python build that includes it"
        raise CodecNotInstalled(f"the package {name} is missing: {hint}") from None


def _load_zlib() -> Functions:
    return zlib.compress, _zlib_decode


def _load_bz2() -> Functions:
    bz2 = _import("bz2", "")
    return bz2.compress, lambda body, limit: _decode_once(bz2.BZ2Decompressor(), body, limit)


def _load_lzma() -> Functions:
    lzma = _import("lzma", "")

    def decode(body: Any, max_size: int) -> bytes:
        # lzma allocates its dictionary before producing output, and a header may request 4 GiB.
        memory = max(max_size, MIN_LZMA_MEMORY)
        return _decode_once(lzma.LZMADecompressor(memlimit=memory), body, max_size)

    return lzma.compress, decode


def _load_lz4() -> Functions:
    frame = _import("lz4.frame", "lz4")
    return frame.compress, partial(_lz4_decode, frame.LZ4FrameDecompressor)


def _load_zstd() -> Functions:
    zstd = _import("compression.zstd", "")
    return zstd.compress, partial(_zstd_decode, zstd)


def _load_brotli() -> Functions:
    brotli = _import("brotli", "brotli")
    if not hasattr(brotli.Decompressor, "can_accept_more_data"):
        raise CodecNotInstalled(
            f"brotli older than 1.2 cannot limit its output: {install_command('brotli')}"
        )
    return brotli.compress, partial(_brotli_decode, brotli.Decompressor)


ZLIB = Codec("zlib", "application/x-gzip", ("gzip", "zlib"), _load_zlib)
BROTLI = Codec("brotli", "application/x-brotli", ("brotli",), _load_brotli)
CODECS = (
    ZLIB,
    Codec("bz2", "application/x-bz2", ("bzip2", "bzip", "bz2"), _load_bz2),
    Codec("lzma", "application/x-lzma", ("lzma", "xz"), _load_lzma),
    Codec("lz4", "application/x-lz4", ("lz4",), _load_lz4),
    Codec("zstd", "application/zstd", ("zstd", "zstandard"), _load_zstd),
    BROTLI,
)
