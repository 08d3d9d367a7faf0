"""The serializer registry, which selects encoders and controls which bodies may be decoded.

Register serializers at startup. Encoding and decoding are thread-safe.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from minibroker.common.content_types import parse_content_type
from minibroker.common.entry_points import load_entry_points
from minibroker.common.signals import reraise_interrupt

from ..exceptions import ContentDisallowed, DecodeError, EncodeError, SerializerNotInstalled

Encoder = Callable[[Any], bytes | str]
Decoder = Callable[[Any], Any]

_RAW_TYPE = "application/data"
_TEXT_TYPE = "text/plain"
_TRUSTED = frozenset({_RAW_TYPE, "application/text"})
"""Content types that are accepted without being in `accept`, since they are only read as text."""
_NO_CHARSET = frozenset({"binary", "ascii-8bit"})
_DEFAULT_ENCODINGS = frozenset(
    {None, "", "utf-8", "UTF-8", "utf8", "us-ascii", "ascii", *_NO_CHARSET}
)
"""Encodings for which a text decoder can take the body without converting it first."""


@dataclass(slots=True, eq=False)
class _Codec:
    """A serializer's encoder, with the content type and encoding that it sets on messages."""

    content_type: str
    content_encoding: str
    encoder: Encoder


class SerializerRegistry:
    """A registry of serializers, looked up by name to encode and by content type to decode.

    Treat the attributes `name_to_type` and `type_to_name` as read-only.

    Args:
        group: The entry point group in which installed packages provide more serializers. Each
            entry point refers to a tuple of the `register` arguments that follow `name`.
    """

    def __init__(self, group: str | None = None) -> None:
        self._group = group
        self._changes = 0
        """A change counter. A result of `_reader` is valid until this value changes."""
        self._encoders: dict[str, _Codec] = {}
        self._decoders: dict[str, Decoder] = {}
        self._disabled: frozenset[str] = frozenset()
        self._default = "json"
        self._text_types: set[str] = set()
        self._spellings: dict[str, str] = {}
        """The registered content types, by their lowercase form."""
        self.name_to_type: dict[str, str] = {}
        self.type_to_name: dict[str, str] = {}
        self.register("text", _encode_text, None, _TEXT_TYPE)
        self.register("raw", None, None, _RAW_TYPE, "binary")  # `dumps` handles "raw" itself.

    def register(
        self,
        name: str,
        encoder: Encoder | None,
        decoder: Decoder | None,
        content_type: str,
        content_encoding: str = "utf-8",
    ) -> None:
        """Register a serializer, replacing any serializer with the same name.

        A content type that has been disabled stays disabled.

        Args:
            name: The name that publishers pass as `serializer`.
            encoder: Converts a value to `bytes` or `str`. `None` if encoding is not supported.
            decoder: Converts a received body (`bytes`, another buffer or `str`) to a value. `None`
                if decoding is not supported.
            content_type: The MIME type of encoded messages.
            content_encoding: The character encoding of encoded messages, or `binary`.
        """
        if encoder is not None:
            self._encoders[name] = _Codec(content_type, content_encoding, encoder)
        if decoder is not None:
            self._decoders[content_type] = _wrap_decoder(decoder, content_type)
        self.name_to_type[name] = content_type
        self.type_to_name[content_type] = name
        self._spellings[content_type.lower()] = content_type
        self._changes += 1

    def register_text(
        self, name: str, encoder: Encoder, decoder: Decoder, content_type: str
    ) -> None:
        """Register a serializer for a text format.

        A body in an encoding other than UTF-8 is converted to `str` before it is passed to the
        decoder.

        Args:
            name: The name that publishers pass as `serializer`.
            encoder: Converts a value to `bytes` or `str`.
            decoder: Converts a body to a value. It must accept both bytes and `str`.
            content_type: The MIME type of encoded messages.
        """
        self.register(name, encoder, decoder, content_type)
        self._text_types.add(content_type)
        self._changes += 1

    def discover(self) -> None:
        """Register the serializers from entry points, skipping names that are already in use."""
        if self._group is not None:
            for name, arguments in load_entry_points(self._group).items():
                if name not in self.name_to_type:
                    self.register(name, *arguments)
            self._group = None  # Cleared last: another thread may look up a serializer meanwhile.

    def type_of(self, name: str) -> str:
        """Resolve a serializer name to its content type.

        Args:
            name: A serializer name. A value with a slash is a content type and is returned as is.

        Returns:
            The content type.

        Raises:
            SerializerNotInstalled: The name is unknown.
        """
        if "/" not in name and name not in self.name_to_type:
            self.discover()
        return type_for(name, self.name_to_type)

    def unregister(self, name: str) -> None:
        """Remove a serializer.

        Args:
            name: The serializer name. A content type is not accepted.

        Raises:
            SerializerNotInstalled: The name is unknown.
        """
        content_type = self.type_of(name)
        if self.name_to_type.pop(name, None) is None:  # `name` is a content type.
            raise _unknown_serializer_error(name, self.name_to_type)
        self._encoders.pop(name, None)
        self._decoders.pop(content_type, None)
        self.type_to_name.pop(content_type, None)
        self._spellings.pop(content_type.lower(), None)
        self._text_types.discard(content_type)
        self._changes += 1

    def enable(self, name: str) -> None:
        """Allow `loads` to decode a format when no `accept` list is given.

        Args:
            name: A serializer name or content type.
        """
        self._disabled -= {self.type_of(name)}

    def disable(self, name: str) -> None:
        """Make `loads` reject a format when no `accept` list is given.

        Args:
            name: A serializer name or content type.
        """
        self._disabled |= {self.type_of(name)}
        self._changes += 1

    def disable_all_but(self, allowed: Iterable[str]) -> None:
        """Disable every format that has a decoder, except for the given ones.

        Args:
            allowed: The serializer names or content types to enable.
        """
        self.discover()
        kept = {type_for(name, self.name_to_type) for name in allowed}
        self._disabled = (self._disabled | self._decoders.keys()) - kept
        self._changes += 1

    def set_default_serializer(self, name: str) -> None:
        """Set the serializer that `dumps` uses by default for values other than `bytes` and `str`.

        Args:
            name: The serializer name.

        Raises:
            SerializerNotInstalled: The name is unknown.
        """
        self._codec(name)
        self._default = name

    _set_default_serializer = set_default_serializer
    """Kombu's name for `set_default_serializer`. Programs call it despite the underscore."""

    def dumps(self, data: Any, serializer: str | None = None) -> tuple[str, str, bytes | str]:
        """Serialize a value for use as a message body.

        Args:
            data: The value to serialize.
            serializer: The serializer name. Without one, `bytes` are sent unchanged
                (`application/data`, `binary`), a `str` is sent as UTF-8 (`text/plain`), and other
                values use the default serializer (JSON).

        Returns:
            `(content_type, content_encoding, body)`.

        Raises:
            SerializerNotInstalled: The serializer is unknown or its package is missing.
            EncodeError: The serializer cannot encode the value.
        """
        if type(data) is bytes and (not serializer or serializer == "raw"):
            return "application/data", "binary", data
        if not serializer:
            if isinstance(data, str):
                return _TEXT_TYPE, "utf-8", _utf8(data, _TEXT_TYPE)
            serializer = "raw" if isinstance(data, bytes) else self._default
        if serializer == "raw":
            return _encode_raw(data)
        codec = self._encoders.get(serializer) or self._codec(serializer)
        try:
            body = codec.encoder(data)
        except SerializerNotInstalled, EncodeError:
            raise
        except Exception as exc:
            reraise_interrupt()
            raise _encode_error(data, codec.content_type, exc) from exc
        if not isinstance(body, (bytes, str)):
            found = type(body).__name__
            raise EncodeError(f"the encoder of {serializer!r} returned {found}, not bytes or str")
        return codec.content_type, codec.content_encoding, body

    def loads(
        self,
        data: Any,
        content_type: str | None,
        content_encoding: str | None,
        accept: Collection[str] | None = None,
        force: bool = False,
    ) -> Any:
        """Deserialize a message body according to its content type.

        Args:
            data: The body. An empty body is never passed to a decoder.
            content_type: The MIME type that the publisher set. Its letter case and parameters are
                ignored, unless a serializer is registered with exactly this type.
            content_encoding: The character encoding, or `binary`. Defaults to the `charset`
                parameter of the content type, or else UTF-8.
            accept: The content types or serializer names to allow. Plain data is always allowed.
                `None` allows every type that is not disabled.
            force: Also decode disabled types, if `accept` is `None`.

        Returns:
            The decoded value. A body with an unregistered content type is returned as a string, or
            unchanged if its encoding is `binary`.

        Raises:
            ContentDisallowed: The content type is not allowed.
            DecodeError: Decoding failed. `__cause__` is the decoder's error.
            SerializerNotInstalled: The decoder's package is missing.
        """
        content_type = declared = content_type or _RAW_TYPE
        decoder = self._decoders.get(content_type)
        if decoder is None and content_type not in self.type_to_name:
            # This precedes the checks, so that they apply to the type whose decoder would run.
            content_type, content_encoding = self._resolve(declared, content_encoding)
            decoder = self._decoders.get(content_type)
        if accept is not None:
            # `x in "string"` would match substrings, so wrap a single string in a tuple.
            names = (accept,) if isinstance(accept, str) else accept
            if content_type not in names and content_type not in _TRUSTED and declared not in names:
                self._check_accepted(content_type, names)
        elif content_type in self._disabled and not force:
            raise self._disallowed_error(content_type, "disabled")
        if decoder is None:
            return _decode_text(data, content_type, content_encoding)
        if not data:
            return data
        if content_encoding not in _DEFAULT_ENCODINGS and content_type in self._text_types:
            data = _decode_text(data, content_type, content_encoding)
        return decoder(data)

    def _reader(
        self, content_type: str | None, content_encoding: str | None
    ) -> Callable[[Any], Any] | None:
        """Return a decoder for a content type that was already accepted, skipping the checks.

        Returns `None` if bodies of this type need no decoding.
        """
        kind, content_encoding = self._resolve(content_type or _RAW_TYPE, content_encoding)
        decoder = self._decoders.get(kind)
        if content_encoding == "binary" and (decoder is None or content_type == _RAW_TYPE):
            return None
        if decoder is None:
            return lambda data: _decode_text(data, kind, content_encoding)
        if content_encoding not in _DEFAULT_ENCODINGS:
            return lambda data: self.loads(data, kind, content_encoding, force=True)
        return decoder

    def _match(self, content_type: str) -> str:
        """Return the registered type that a content type selects, or else its plain media type."""
        if content_type not in self.type_to_name:
            self.discover()
        if content_type in self.type_to_name or content_type in self._disabled:
            return content_type
        media_type = parse_content_type(content_type).media_type or content_type
        return self._spellings.get(media_type, media_type)

    def _resolve(self, content_type: str, content_encoding: str | None) -> tuple[str, str | None]:
        """Return the content type and the encoding with which a body is decoded."""
        if content_type in self.type_to_name:
            return content_type, content_encoding
        self.discover()
        text = str(content_type)  # An in-process broker accepts properties of any type.
        if ";" not in text and text.strip().lower() not in self._spellings:
            return content_type, content_encoding  # a fast path for types such as image/png
        kind = self._match(content_type)
        if content_encoding in _NO_CHARSET and kind not in self._decoders:
            return kind, content_encoding
        return kind, parse_content_type(content_type).text_encoding(content_encoding)

    def _check_accepted(self, content_type: str, names: Collection[str]) -> None:
        if str(content_type).lower() not in {self.type_of(name).lower() for name in names}:
            raise self._disallowed_error(content_type, "untrusted")

    def _disallowed_error(self, content_type: str, why: str) -> ContentDisallowed:
        name = self.type_to_name.get(content_type)
        shown = f"{name} ({content_type})" if name else content_type
        return ContentDisallowed(f"refusing to decode {why} content of type {shown}")

    def _codec(self, name: str) -> _Codec:
        if name not in self._encoders:
            self.discover()
        try:
            return self._encoders[name]
        except KeyError:
            raise _unknown_serializer_error(name, self.name_to_type) from None


def type_for(name: str, name_to_type: Mapping[str, str]) -> str:
    """Resolve a serializer name to its content type. A value with a slash is returned as is.

    Raises:
        SerializerNotInstalled: The name is not in `name_to_type`.
    """
    if "/" in name:
        return name
    try:
        return name_to_type[name]
    except KeyError:
        raise _unknown_serializer_error(name, name_to_type) from None


def _unknown_serializer_error(name: str, name_to_type: Mapping[str, str]) -> SerializerNotInstalled:
    known = ", ".join(sorted(name_to_type))
    return SerializerNotInstalled(f"unknown serializer {name!r} (available: {known})")


def _encode_error(data: Any, content_type: str, exc: Exception) -> EncodeError:
    return EncodeError(f"cannot encode {type(data).__name__} as {content_type}: {exc}")


def _wrap_decoder(decoder: Decoder, content_type: str) -> Decoder:
    """Wrap a decoder so that it skips empty bodies and raises `DecodeError` on failure."""

    def read(data: Any) -> Any:
        try:
            return decoder(data) if data else data
        except SerializerNotInstalled, DecodeError:
            raise
        except Exception as exc:
            reraise_interrupt()
            raise _decode_error(content_type, exc) from exc

    return read


def _decode_error(content_type: str, exc: Exception) -> DecodeError:
    return DecodeError(f"cannot decode {content_type} content: {exc}")


# --- Plain bytes and text ------------------------------------------------------------------------


def _utf8(text: str, content_type: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as exc:  # The string has a lone surrogate.
        raise _encode_error(text, content_type, exc) from exc


def _encode_raw(data: Any) -> tuple[str, str, bytes]:
    if isinstance(data, str):
        return _RAW_TYPE, "utf-8", _utf8(data, _RAW_TYPE)
    if isinstance(data, (bytes, bytearray, memoryview)):
        return _RAW_TYPE, "binary", bytes(data)
    raise EncodeError(f"cannot encode {type(data).__name__} as {_RAW_TYPE}: not bytes or str")


def _encode_text(data: Any) -> bytes:
    if isinstance(data, str):
        return data.encode()
    raise TypeError("not str")


def _decode_text(data: Any, content_type: str, content_encoding: str | None) -> Any:
    if content_encoding == "binary":
        return data
    charset = (content_encoding or "utf-8").lower()
    if charset in _NO_CHARSET or isinstance(data, str):
        return data
    try:
        # Not codecs.decode, which accepts "zlib" as a charset and would unpack a sender's
        # decompression bomb.
        return str(data, charset)
    except (LookupError, ValueError) as exc:
        raise _decode_error(content_type, exc) from exc
