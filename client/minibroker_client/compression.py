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
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from minibroker.common.compression import CODECS, CodecNotInstalled, OutputTooLarge, check_size
from minibroker.common.entry_points import load_entry_points
from minibroker.common.signals import reraise_interrupt

from .exceptions import (
    CompressionNotInstalled,
    DecodeError,
    DecompressedTooLarge,
    EncodeError,
    SerializationError,
)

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
            reraise_interrupt()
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
        except (DecompressedTooLarge, OutputTooLarge) as exc:
            raise DecompressedTooLarge(f"{full_type} content: {exc}") from None
        except SerializationError:
            raise
        except Exception as exc:
            reraise_interrupt()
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
        try:
            self.register_bounded(*loader(), content_type)
        except CodecNotInstalled as exc:
            raise CompressionNotInstalled(str(exc)) from None
        return content_type


def _decode_then_check_size(decoder: Decoder, body: Any, max_size: int) -> bytes:
    output = decoder(body)
    check_size(output, max_size)
    return output


registry = CompressionRegistry(GROUP)
"""The process-wide compression registry."""

register = registry.register
encoders = registry.encoders
get_encoder = registry.get_encoder
get_decoder = registry.get_decoder
compress = registry.compress
decompress = registry.decompress

for _codec in CODECS:
    registry.register_lazy(_codec.load, _codec.content_type, _codec.aliases)


def forwarded_codec(body: Any, header: object) -> str | None:
    """Return the codec with which a body must be compressed to match its `compression` header.

    A received message has that header beside its decompressed body, and programs publish both
    again. The result is `None` for bytes that are already compressed, and for an unknown codec.
    """
    try:
        if isinstance(body, bytes | bytearray | memoryview):
            decompress(bytes(body), str(header))
            return None
        return get_encoder(str(header))[1]
    except CompressionNotInstalled, DecompressedTooLarge:
        return None
    except DecodeError:
        return str(header)
