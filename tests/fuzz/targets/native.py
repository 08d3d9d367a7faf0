"""Fuzz targets for the native protocol's codec and server."""

import struct

from minibroker.errors import SyntaxInvalid
from minibroker.wire.amqp import decode_properties, encode_properties
from minibroker.wire.native import pack, pack_properties, unpack_properties

from ...server.fuzz.native_sessions import HANDSHAKE, SESSIONS
from ...server.fuzz.test_native import feed
from ...server.fuzz.wild import ARGUMENTS, NAMES, VALUES
from ...server.fuzz.world import Harness
from ..target import Target
from .amqp import PROPERTIES

SEPARATOR = b"\xc1\xc1"
"""Separates the frames of a session. Their sizes are left out, so that mutations get further."""
TOKENS = [
    *map(pack, (*NAMES, *ARGUMENTS, *VALUES, (1 << 64) - 1)),
    *(b"\x91", b"\x81\xa1k", b"\xdc\x10\x00", b"\xdf\0\0\x10\0", b"\xd6\xff\0\0\0\0"),
    SEPARATOR,
]


def read_properties(data):
    properties = unpack_properties(data)
    try:
        decode_properties(encode_properties(properties))
    except SyntaxInvalid as error:
        raise AssertionError("accepted properties cannot be delivered") from error


def serve(pieces):
    world = Harness(len(pieces[-1]) % 3)  # each profile, one of them with a memory limit
    try:
        feed(world, pieces)
    finally:
        world.close()


def serve_bytes(data):
    serve([data[: len(data) // 2], data[len(data) // 2 :]])


def serve_frames(data):
    frames = [struct.pack(">I", len(each)) + each for each in data.split(SEPARATOR)]
    serve([b"".join(HANDSHAKE), b"".join(frames)])


def sessions():
    return [SEPARATOR.join(frame[4:] for frame in each) for each in SESSIONS]


TARGETS = [
    Target(
        "properties",
        read_properties,
        lambda: [pack_properties(each) for each in PROPERTIES],
        (SyntaxInvalid,),
        TOKENS,
    ),
    Target(
        "login", serve_bytes, lambda: [b"".join(HANDSHAKE + SESSIONS[1])], tokens=TOKENS, inputs=150
    ),
    Target("session", serve_frames, sessions, tokens=TOKENS, inputs=150),
]
