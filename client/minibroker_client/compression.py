"""Compression of message bodies: the codec registry and size-limited decompression.

Names, signatures and content types match Kombu's; lz4 is an addition. A body must be exactly one
compressed stream. A truncated stream or trailing data is rejected.

A few kilobytes can be crafted to decompress into gigabytes. Every built-in decoder therefore stops
when its output exceeds a limit: the call's `max_size`, or the process-wide `registry.max_size`.

Registering a codec changes process-wide state, so do it at startup. Everything else is thread-safe.
Installed packages can add codecs through the entry point group `minibroker.compressions`. Each
entry point refers to a tuple of arguments for `register`.
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Protocol

from .exceptions import (
    CompressionNotInstalled,
    DecodeError,
    DecompressedTooLarge,
    EncodeError,
    SerializationError,
)
from .extensions import load_entry_points

Encoder = Callable[[Any], bytes]
Decoder = Callable[[Any], bytes]
BoundedDecoder = Callable[[Any, int], bytes]
Codec = tuple[Encoder, BoundedDecoder]

__all__ = [
    "DEFAULT_MAX_SIZE",
    "CompressionRegistry",
    "compress",
    "decompress",
    "encoders",
    "get_decoder",
    "get_encoder",
    "register",
    "registry",
]

GROUP = "minibroker.compressions"
DEFAULT_MAX_SIZE = 128 * 1024 * 1024
"""The default limit on the size of a decompressed body, in bytes."""


class CompressionRegistry:
    """A registry of compression codecs, looked up by content type or alias.

    The attribute `max_size` is the default limit on the size of a decompressed body, in bytes. Set
    it at startup.

    Args:
        group: The entry point group in which installed packages provide more codecs.
    """

    def __init__(self, group: str | None = None) -> None:
        self.max_size = DEFAULT_MAX_SIZE
        self._group = group
        self._aliases: dict[str, str] = {}
        self._codecs: dict[str, Codec] = {}
        self._loaders: dict[str, Callable[[], Codec]] = {}

    def register(
        self,
        encoder: Encoder,
        decoder: Decoder,
        content_type: str,
        aliases: Iterable[str] | None = None,
    ) -> None:
        """Register a codec, replacing any codec with the same content type.

        The size limit is checked only after `decoder` has returned. Use `register_bounded` for a
        decoder that can stop early.

        Args:
            encoder: A function that compresses bytes.
            decoder: A function that decompresses bytes.
            content_type: The value of the `compression` header for this codec.
            aliases: Short names for the codec, such as `zlib`.
        """
        self.register_bounded(
            encoder, partial(_decode_then_check_size, decoder), content_type, aliases or ()
        )

    def register_bounded(
        self,
        encoder: Encoder,
        decoder: BoundedDecoder,
        content_type: str,
        aliases: Iterable[str] = (),
    ) -> None:
        """Register a codec whose decoder enforces the size limit itself.

        Args:
            encoder: A function that compresses bytes.
            decoder: Called as `decoder(body, max_size)`. It must raise `DecompressedTooLarge` when
                its output exceeds `max_size` bytes.
            content_type: The value of the `compression` header for this codec.
            aliases: Short names for the codec.
        """
        self._codecs[content_type] = encoder, decoder
        self._aliases.update(dict.fromkeys(aliases, content_type))

    def register_lazy(
        self,
        loader: Callable[[], tuple[Encoder, BoundedDecoder]],
        content_type: str,
        aliases: Iterable[str],
    ) -> None:
        """Register a codec whose package is imported on first use.

        Args:
            loader: Returns `(encoder, decoder)` as for `register_bounded`, or raises
                `CompressionNotInstalled`.
            content_type: The value of the `compression` header for this codec.
            aliases: Short names for the codec.
        """
        self._loaders[content_type] = loader
        self._aliases.update(dict.fromkeys(aliases, content_type))

    def discover(self) -> None:
        """Register the codecs from entry points, skipping content types that are already in use."""
        if self._group is not None:
            for encoder, decoder, content_type, *aliases in load_entry_points(self._group).values():
                if content_type not in self._codecs and content_type not in self._loaders:
                    self.register(encoder, decoder, content_type, *aliases)
            self._group = None  # Cleared last: another thread may look up a codec meanwhile.

    def encoders(self) -> list[str]:
        """Return the content types of all usable codecs, omitting any whose package is missing."""
        self.discover()
        for content_type in self._loaders:
            with suppress(CompressionNotInstalled):
                self._load(content_type)
        return list(self._codecs)

    def get_encoder(self, t: str) -> tuple[Encoder, str]:
        """Look up a compression function.

        Args:
            t: An alias or content type.

        Returns:
            `(encoder, content_type)`.

        Raises:
            CompressionNotInstalled: The codec is unknown or its package is missing.
        """
        content_type = self._load(t)
        return self._codecs[content_type][0], content_type

    def get_decoder(self, t: str) -> Decoder:
        """Look up a decompression function.

        Args:
            t: An alias or content type.

        Returns:
            A function that decompresses a body, subject to the registry's `max_size`.

        Raises:
            CompressionNotInstalled: The codec is unknown or its package is missing.
        """
        return partial(self.decompress, content_type=self._load(t))

    def compress(self, body: bytes | str, content_type: str) -> tuple[bytes, str]:
        """Compress a message body.

        Args:
            body: The body. A `str` is encoded as UTF-8 first.
            content_type: The codec's alias or content type.

        Returns:
            The compressed bytes and the content type for the `compression` header.

        Raises:
            CompressionNotInstalled: The codec is unknown or its package is missing.
            EncodeError: The body cannot be compressed, for example because it is not bytes or a
                string.
        """
        encoder, full_type = self.get_encoder(content_type)
        try:
            return encoder(body.encode() if isinstance(body, str) else body), full_type
        except Exception as exc:
            raise EncodeError(f"cannot compress as {full_type}: {exc}") from exc

    def decompress(self, body: bytes, content_type: str, *, max_size: int | None = None) -> bytes:
        """Decompress a message body.

        Args:
            body: The compressed bytes.
            content_type: The codec's alias or content type.
            max_size: The maximum size of the result, in bytes. `None` uses the registry's
                `max_size`.

        Returns:
            The decompressed bytes.

        Raises:
            CompressionNotInstalled: The codec is unknown or its package is missing.
            DecompressedTooLarge: The result would exceed the limit.
            DecodeError: The body is corrupt, is truncated or has trailing data.
            ValueError: The limit is negative or too large.
        """
        full_type = self._load(content_type)
        limit = self.max_size if max_size is None else max_size
        if not 0 <= limit < sys.maxsize:
            raise ValueError(f"max_size must be between 0 and {sys.maxsize - 1} bytes, got {limit}")
        try:
            return self._codecs[full_type][1](body, limit)
        except DecompressedTooLarge as exc:
            raise DecompressedTooLarge(f"{full_type} content: {exc}") from None
        except SerializationError:
            raise
        except Exception as exc:
            raise DecodeError(f"cannot decompress {full_type} content: {exc}") from exc

    def _load(self, t: str) -> str:
        """Resolve an alias or content type, load its codec if needed, and return the
        content type.
        """
        content_type = self._aliases.get(t, t)
        if content_type not in self._codecs and content_type not in self._loaders:
            self.discover()
            content_type = self._aliases.get(t, t)
        if content_type in self._codecs:
            return content_type
        loader = self._loaders.get(content_type)
        if loader is None:
            known = ", ".join(sorted(self._aliases))
            raise CompressionNotInstalled(f"unknown compression {t!r} (available: {known})")
        self.register_bounded(*loader(), content_type)
        return content_type


# --- Size-limited decoding -----------------------------------------------------------------------


class _Decompressor(Protocol):
    """The interface shared by the bz2, lzma, zlib, lz4 and zstd decompressors."""

    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes | None: ...

    def decompress(self, data: Any, max_length: int, /) -> bytes: ...


def _check_size(size: int, max_size: int) -> None:
    if size > max_size:
        raise DecompressedTooLarge(f"decompresses to more than {max_size} bytes")


def _check_end(eof: bool, unused: bytes | None) -> None:
    if not eof:
        raise ValueError("the compressed data is truncated")
    if unused:
        raise ValueError("the compressed data has trailing bytes")


def _decode_then_check_size(decoder: Decoder, body: Any, max_size: int) -> bytes:
    output = decoder(body)
    _check_size(len(output), max_size)
    return output


def _decode_once(decompressor: _Decompressor, body: Any, max_size: int) -> bytes:
    """Decompress in one call, for decompressors that grow their output buffer on demand."""
    output = decompressor.decompress(body, max_size + 1)
    _check_size(len(output), max_size)
    _check_end(decompressor.eof, decompressor.unused_data)
    return output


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
    _check_size(size, max_size)
    _check_end(decompressor.eof, decompressor.unused_data)
    return b"".join(parts)


# --- zstd ----------------------------------------------------------------------------------------

# RFC 8878, 3.1.1.1.2: decoders should support windows of up to 8 MiB.
_MIN_ZSTD_WINDOW_LOG = 23
# A block is at most 128 KiB of output (RFC 8878, 3.1.1.2.3) from at least 4 bytes of input.
_ZSTD_MAX_RATIO = 128 * 1024 // 4


def _window_log(max_size: int) -> int:
    """Return the base-2 logarithm of the largest zstd window that a sender may request."""
    return min(max(max_size.bit_length(), _MIN_ZSTD_WINDOW_LOG), 27)


def _stdlib_zstd_decode(module: Any, body: Any, max_size: int) -> bytes:
    _check_size(module.get_frame_info(body).decompressed_size or 0, max_size)
    options = {module.DecompressionParameter.window_log_max: _window_log(max_size)}
    return _decode_once(module.ZstdDecompressor(options=options), body, max_size)


def _zstandard_decode(module: Any, body: Any, max_size: int) -> bytes:
    """Decompress with the `zstandard` package, in small pieces since it has no output limit."""
    _check_size(module.frame_content_size(body), max_size)
    context = module.ZstdDecompressor(max_window_size=1 << _window_log(max_size))
    decompressor = context.decompressobj()
    parts: list[bytes] = []
    size = offset = 0
    view = memoryview(body)
    while offset < len(view) and not decompressor.eof:
        # Feed only as much as cannot expand past the limit, but at least 64 bytes to make progress.
        piece = max((max_size - size) // _ZSTD_MAX_RATIO, 64)
        parts.append(decompressor.decompress(view[offset : offset + piece]))
        size += len(parts[-1])
        _check_size(size, max_size)
        offset += piece
    _check_end(decompressor.eof, decompressor.unused_data or bytes(view[offset:]))
    return b"".join(parts)


# --- brotli --------------------------------------------------------------------------------------


def _brotli_decode(new: Callable[[], Any], body: Any, max_size: int) -> bytes:
    decompressor = new()
    output: bytes = decompressor.process(body, output_buffer_limit=max_size + 1)
    _check_size(len(output), max_size)
    _check_end(decompressor.is_finished(), b"")  # brotli rejects trailing data itself.
    return output


# --- Codec packages, imported on first use -------------------------------------------------------


def _import_first(names: tuple[str, ...], extra: str) -> Any:
    for name in names:
        with suppress(ImportError):
            return import_module(name)
    hint = f'pip install "minibroker[{extra}]"' if extra else "use a Python build that includes it"
    raise CompressionNotInstalled(f"the package {names[-1]} is missing: {hint}")


def _load_bz2() -> Codec:
    bz2 = _import_first(("bz2",), "")
    return bz2.compress, lambda body, limit: _decode_once(bz2.BZ2Decompressor(), body, limit)


def _load_lzma() -> Codec:
    lzma = _import_first(("lzma",), "")

    def decode(body: Any, max_size: int) -> bytes:
        # lzma allocates its dictionary before producing output, and a header may request 4 GiB.
        memory = max(max_size, DEFAULT_MAX_SIZE)
        return _decode_once(lzma.LZMADecompressor(memlimit=memory), body, max_size)

    return lzma.compress, decode


def _load_lz4() -> Codec:
    frame = _import_first(("lz4.frame",), "lz4")
    return frame.compress, partial(_lz4_decode, frame.LZ4FrameDecompressor)


def _load_zstd() -> Codec:
    # Try the standard library (3.14), then its backport, which Kombu uses, then `zstandard`.
    module = _import_first(("compression.zstd", "backports.zstd", "zstandard"), "zstd")
    decode = _stdlib_zstd_decode if hasattr(module, "get_frame_info") else _zstandard_decode
    return module.compress, partial(decode, module)


def _load_brotli() -> Codec:
    brotli = _import_first(("brotli",), "brotli")
    if not hasattr(brotli.Decompressor, "can_accept_more_data"):
        raise CompressionNotInstalled(
            'brotli older than 1.2 cannot limit its output: pip install "minibroker[brotli]"'
        )
    return brotli.compress, partial(_brotli_decode, brotli.Decompressor)


registry = CompressionRegistry(GROUP)
"""The process-wide compression registry."""

register = registry.register
encoders = registry.encoders
get_encoder = registry.get_encoder
get_decoder = registry.get_decoder
compress = registry.compress
decompress = registry.decompress

registry.register_bounded(zlib.compress, _zlib_decode, "application/x-gzip", ("gzip", "zlib"))
registry.register_lazy(_load_bz2, "application/x-bz2", ("bzip2", "bzip", "bz2"))
registry.register_lazy(_load_lzma, "application/x-lzma", ("lzma", "xz"))
registry.register_lazy(_load_lz4, "application/x-lz4", ("lz4",))
registry.register_lazy(_load_zstd, "application/zstd", ("zstd", "zstandard"))
registry.register_lazy(_load_brotli, "application/x-brotli", ("brotli",))
