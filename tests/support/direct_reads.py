"""Passes bytes to a connection as its socket layer does, with direct reads of large bodies.

A receiver has the methods `receive`, `direct_buffer` and `direct_buffer_updated`.
"""

from random import Random

READ_SIZES = 1, 6, 7, 8, 1000, 65_536, 200_000, 500_000


def read_directly(receiver, data):
    """Pass `data` in one direct read."""
    receiver.direct_buffer()[: len(data)] = data
    receiver.direct_buffer_updated(len(data))


def read_mixed(receiver, data, seed):
    """Pass `data` in reads of random sizes and kinds, and return the number of direct reads.

    With the seed `None`, reads have 64 KiB, and are direct whenever the receiver offers a buffer.
    """
    random, at, direct_reads = Random(seed), 0, 0
    while at < len(data):
        size = 65_536 if seed is None else random.choice(READ_SIZES)
        room = len(receiver.direct_buffer() or b"")
        if room and (seed is None or random.random() < 0.7):
            size = min(size, room)
            read_directly(receiver, data[at : at + size])
            direct_reads += 1
        else:
            receiver.receive(data[at : at + size])
        at += size
    return direct_reads
