"""Random values for programs: keys, headers, arguments and properties.

Everything is drawn from one `Random`, so a seed gives the same program on every machine. Most
values are valid, and some are near misses.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from ...wire.as_json import Json

HOUR = 3_600_000
EXCHANGE_TYPES = ("direct", "fanout", "topic", "headers")
KEYS = ("a", "b", "a.b", "a.b.c", "b.a", "", ".", "a..b", "c")
PATTERNS = ("#", "*", "a.*", "a.#", "#.b", "*.b", "*.*", "a.*.#", "#.#", "a.b", "a", "")

_NUMBERS: tuple[Json, ...] = (
    1, 2, {"$b": 1}, {"$B": 1}, {"$s": 1}, {"$u": 1}, {"$i": 1}, {"$l": 1}, -1,
    {"$l": 5_000_000_000}, {"$D": "1.50"}, {"$D": "1"}, 1.0, 0.5, {"$f": 0.5},
)  # fmt: skip
_OTHERS: tuple[Json, ...] = (
    "1", "one", "", "caf\u00e9", True, False, None,
    {"$T": 1_700_000_000}, {"$x": "AP8="}, [1, "x"], [], {},
    {"in": True}, {"$S": "/w=="},
)  # fmt: skip
_HEADER_NAMES = ("h1", "h2", "x-h", "color")

BAD_ARGUMENTS: dict[str, tuple[Json, ...]] = {
    "x-message-ttl": (
        -1, "60000", 1.5, True, {"$l": 315_360_000_001}, None,
        {"$D": "5"}, {"$l": 315_360_000_000},
    ),
    "x-expires": (0, -1, "1", {"$l": 315_360_000_001}, 2.0),
    "x-max-length": (-1, "3", 1.0, {"$l": 1 << 40}, []),
    "x-max-length-bytes": (-5, "x", False),
    "x-overflow": ("drop", 1, "", None),
    "x-dead-letter-exchange": (1, True, None),
    "x-dead-letter-routing-key": (1, "a", ""),
    "x-max-priority": (256, -1, 0, "5", 3.0, {"$l": 1000}),
    "x-single-active-consumer": ("true", 1, False),
    "x-queue-type": ("nonsense", 1, "", "quorum", None),
    "x-queue-mode": ("eager", 1),
    "x-queue-version": (3, "1", 0),
    "x-delivery-limit": (-1, "2", 3),
    "x-max-in-memory-length": (1, -1),
    "x-consumer-timeout": (HOUR, -1, "1"),
    "x-quorum-initial-group-size": (1, 0, "a"),
    "x-queue-master-locator": ("client-local", "nowhere", 1),
    "x-queue-leader-locator": ("balanced", "nowhere", 1),
    "x-dead-letter-strategy": ("at-most-once", "never"),
    "x-stream-filter-size-bytes": (16, "a"),
    "x-max-age": ("1D",),
    "x-cancel-on-ha-failover": (True,),
}  # fmt: skip
"""Queue argument values that are invalid or have an unusual meaning."""
ODD_CONSUMER_ARGUMENTS: tuple[tuple[str, Json], ...] = (
    ("x-cancel-on-ha-failover", True),
    ("x-cancel-on-ha-failover", 1),
    ("x-stream-offset", "first"),
    ("x-stream-filter", "a"),
    ("x-consumer-timeout", HOUR),
)
"""Consumer arguments that only some RabbitMQ versions or queue types accept."""


class Chooser(Random):
    """A random generator for the values of a program."""

    def chance(self, percent: float) -> bool:
        """Return `True` with the given probability in percent."""
        return self.random() * 100 < percent

    def flags(self, **percents: float) -> dict[str, Json]:
        """Return a random subset of the flags, each chosen with its probability in percent."""
        return {name: True for name, percent in percents.items() if self.chance(percent)}

    def weighted[Value](self, weights: dict[Value, float]) -> Value:
        """Return a random key, with a probability proportional to its weight."""
        return self.choices(list(weights), list(weights.values()))[0]

    def any_value(self) -> Json:
        """Return a field value of a random type."""
        return self.choice(_NUMBERS if self.chance(50) else _OTHERS)

    def headers(self, max_count: int = 3) -> Json:
        """Return a random header table."""
        names = self.sample(_HEADER_NAMES, self.randint(0, max_count))
        usual = (1, "one", True)
        return {name: self.choice(usual) if self.chance(60) else self.any_value() for name in names}

    def bind_arguments(self) -> Json:
        """Return random binding arguments, mostly the kind that a headers exchange uses."""
        table = self.headers(2)
        if self.chance(80):
            table["x-match"] = self.choice(("all", "any", "all-with-x", "any-with-x"))
        elif self.chance(20):
            table["x-match"] = self.choice(("none", 1, None))
        return table

    def properties(self, keys: Sequence[str]) -> dict[str, Json]:
        """Return random message properties; `keys` are the candidates for `CC` and `BCC`."""
        found: dict[str, Json] = {}
        if self.chance(45):
            found["delivery_mode"] = self.weighted({2: 50, 1: 20, 3: 0.4, 0: 0.4})
        if self.chance(35):
            found["headers"] = self.headers()
        if self.chance(7):
            found.setdefault("headers", {}).update(self._routing_headers(keys))
        if self.chance(15):
            found["priority"] = self.weighted({0: 1, 1: 3, 2: 3, 5: 2, 9: 1, 255: 1})
        if self.chance(12):
            found["expiration"] = self.weighted({
                "0": 6, str(HOUR): 6, "": 0.3, "abc": 0.3, "-1": 0.3, "1.5": 0.3, "+1": 0.1,
                " 5": 0.1, "315360000001": 0.2, "5x": 0.2,
            })  # fmt: skip
        if self.chance(4):
            found["user_id"] = self.weighted({"<user>": 5, "nobody": 1})
        if self.chance(15):
            found |= self._descriptive_properties()
        return found

    def _descriptive_properties(self) -> dict[str, Json]:
        every: dict[str, Json] = {
            "content_type": "text/plain",
            "content_encoding": "utf-8",
            "correlation_id": "c-1",
            "message_id": "m-1",
            "timestamp": 1_700_000_000,
            "type": "t",
            "app_id": "",
            "reply_to": "somewhere",
        }
        return {name: every[name] for name in self.sample(sorted(every), self.randint(1, 4))}

    def _routing_headers(self, keys: Sequence[str]) -> Json:
        """Return a random `CC`, `BCC` or `x-death` header."""
        name = self.weighted({"CC": 5, "BCC": 4, "x-death": 1.5})
        if name == "x-death":
            death = {
                "count": {"$l": 3}, "reason": "rejected", "queue": "~q1",
                "time": {"$T": 1_700_000_000}, "exchange": "", "routing-keys": ["~q1"],
            }  # fmt: skip
            return {name: [death] if self.weighted({True: 5, False: 1}) else self.any_value()}
        targets = [self.choice(keys) for _ in range(self.randint(0, 2))]
        return {name: targets if self.chance(92) else self.any_value()}
