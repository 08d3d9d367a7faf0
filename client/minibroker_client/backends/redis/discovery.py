"""The other Sentinels or cluster nodes behind a URL, for use when the URL's own server is down.

They are stored per process, so that clones and pooled connections can use them too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

Node = tuple[str, int]
"""A host and a port."""
_peers: dict[tuple[Node, str | None], list[Node]] = {}


class KnownNodes:
    """The server in a URL, and the peers that were last reported for it. Thread-safe."""

    def __init__(self, seed: Node, master_name: str | None = None) -> None:
        self.seed = seed
        self._key = seed, master_name

    def all(self) -> list[Node]:
        """Return the URL's server, followed by its peers."""
        return [self.seed, *_peers.get(self._key, ())]

    def update(self, nodes: Iterable[Node]) -> None:
        """Replace the peers."""
        _peers[self._key] = [each for each in dict.fromkeys(nodes) if each != self.seed]

    def query[T](self, redis: Any, function: Callable[[Node], T]) -> T:
        """Call `function` with each server until it succeeds, or else raise the first error."""
        errors = []
        for node in self.all():
            try:
                return function(node)
            except (redis.RedisError, OSError) as error:
                errors.append(error)
        raise errors[0]
