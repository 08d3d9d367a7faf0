"""Queues stored in Kombu's lists, shared with Kombu programs (option `envelope="kombu"`).

Ready messages are stored in Kombu's lists under Kombu's key names. There is one list per priority
step, and step 0 is consumed first. Leased and delayed messages are stored under this client's own
keys, which Kombu does not read. Source: observed behaviour of kombu 5.7, `kombu.transport.redis`.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Mapping
from typing import Any, NamedTuple

from minibroker.model.message import Message

from ...remote.driver import Leased, Outgoing
from ...remote.fields import foreign, guess_content_type
from ..kombu.envelope import decode_envelope, encode_envelope, uses_kombu_envelope
from .layouts import Layout
from .scripts import build_scripts

PRIORITY_STEPS = (0, 3, 6, 9)
"""Kombu's default priority steps."""
MAX_KOMBU_PRIORITY = 9
SEPARATOR = "\x06\x16"


class KombuNames(NamedTuple):
    """The Kombu transport options that determine Kombu's key names."""

    prefix: str = ""
    """Kombu's `global_keyprefix` option."""
    separator: str = SEPARATOR
    """Kombu's `sep` option."""
    steps: tuple[int, ...] = PRIORITY_STEPS
    """Kombu's `priority_steps` option."""

    @classmethod
    def from_options(cls, options: Mapping[str, Any]) -> KombuNames | None:
        """Read the transport options. Returns `None` unless they contain `envelope="kombu"`."""
        if not uses_kombu_envelope(options):
            return None
        steps = tuple(sorted(int(step) for step in options.get("priority_steps", PRIORITY_STEPS)))
        if not steps or steps[0] != 0:
            raise ValueError(f"priority_steps must start with 0, got {steps}")
        prefix = str(options.get("global_keyprefix", ""))
        return cls(prefix, str(options.get("sep", SEPARATOR)), steps)

    def list_keys(self, queue: str) -> list[str]:
        """Return the keys of a queue's lists, in the order in which they are consumed."""
        return [f"{self.prefix}{queue}{self.separator}{step}" if step else self.prefix + queue
                for step in self.steps]  # fmt: skip

    def list_index(self, priority: int | None) -> int:
        """Return the index of the list for a priority. As in Kombu, values above 9 count as 9."""
        return bisect(self.steps, min(priority or 0, MAX_KOMBU_PRIORITY)) - 1

    def binding_keys(self, exchange: str) -> list[str]:
        """Return the keys of Kombu's two binding tables for an exchange: regular and permanent."""
        prefix = f"{self.prefix}_kombu.binding"
        return [f"{prefix}.{exchange}", f"{prefix}_permanent.{exchange}"]

    def private_prefix(self, prefix: str) -> str:
        """Return the prefix for this client's own keys.

        It differs from the prefix of the other layouts, because their queues are separate queues.
        """
        return f"{self.prefix}{prefix}-kombu"


# KEYS: the lists, highest priority first; leases and delayed (sorted sets); bodies (hash); seq.
# Kombu pushes on the left and pops from the right. A lease ID is
# `list:first:number:time:consumer`: the index of its list, the number that the message got when it
# was first leased, and the number of this lease. The time keeps the ID unique if the queue's keys
# are deleted and numbers repeat. The ID of a message published with a delay is `list:number:`.
# A list holds only the message text, so the delivery count and the first number are stored under
# the hash of that text. These keys expire after a day, because a Kombu program that consumes the
# message does not remove them.
LIST_FUNCTIONS = """
local lists = #KEYS - 4
local leases, delayed = KEYS[lists + 1], KEYS[lists + 2]
local bodies, seq = KEYS[lists + 3], KEYS[lists + 4]
local function list_of(id) return KEYS[tonumber(string.match(id, '^%d+'))] end
local function number_of(id) return tonumber(string.match(id, '^%d+:(%d+)')) end
local hashed, hash
local function digest(text)
    if text ~= hashed then hashed, hash = text, redis.sha1hex(text) end
    return hash
end
local function count_of(text) return bodies .. ':count:' .. digest(text) end
local function order_of(text) return bodies .. ':order:' .. digest(text) end
-- Requeue at the consuming end, behind requeued messages that were first leased earlier.
local function return_to(list, text, number)
    local earlier = {}
    while #earlier < 1000 do
        local next = redis.call('LINDEX', list, -1)
        local order = next and redis.call('GET', order_of(next))
        if not order or tonumber(order) > number then break end
        earlier[#earlier + 1] = redis.call('RPOP', list)
    end
    redis.call('SET', order_of(text), number, 'EX', 86400)
    redis.call('RPUSH', list, text)
    for place = #earlier, 1, -1 do redis.call('RPUSH', list, earlier[place]) end
end
-- End a lease. The message becomes ready after the delay, or when `requeue` runs.
local back = {}
local requeueing = 'ZADD/2 HGET/1 LINDEX/1 GET/0 RPOP/0 SET/1 RPUSH/1 HDEL/1'
local function release(id, delay)
    requires(requeueing)
    if redis.call('ZREM', leases, id) == 0 then return end
    if delay == '0' then back[#back + 1] = id else redis.call('ZADD', delayed, now + delay, id) end
end
local function requeue()
    table.sort(back, function(one, other) return number_of(one) > number_of(other) end)
    for _, id in ipairs(back) do
        local text = redis.call('HGET', bodies, id)
        if text then
            return_to(list_of(id), text, number_of(id))
            redis.call('HDEL', bodies, id)
        end
    end
end
-- Make the messages ready whose delay is over, and optionally those whose lease has expired.
local function release_due(with_leases)
    for _, id in ipairs(redis.call('ZRANGEBYSCORE', delayed, '-inf', now)) do
        requires(string.sub(id, -1) == ':' and 'HGET/1 LPUSH/1 HDEL/1' or requeueing)
        redis.call('ZREM', delayed, id)
        if string.sub(id, -1) == ':' then
            redis.call('LPUSH', list_of(id), redis.call('HGET', bodies, id))
            redis.call('HDEL', bodies, id)
        else back[#back + 1] = id end
    end
    if with_leases then
        local expired = redis.call('ZRANGEBYSCORE', leases, '-inf', now)
        for _, id in ipairs(expired) do release(id, '0') end
    end
    requeue()
end
-- Return the number of ready messages.
local function size()
    local count = redis.call('ZCOUNT', leases, '-inf', now)
    count = count + redis.call('ZCOUNT', delayed, '-inf', now)
    for place = 1, lists do count = count + redis.call('LLEN', KEYS[place]) end
    return count
end
"""

LIST_STEPS = {
    "hold": """
        -- Store a delayed message. ARGV: delay, list index, text.
        local id = ARGV[2] .. ':' .. redis.call('INCR', seq) .. ':'
        redis.call('HSET', bodies, id, ARGV[3])
        redis.call('ZADD', delayed, now + ARGV[1], id)
        return id
    """,
    "take": """
        -- The properties come last in an envelope.
        local function next_expiry_in(list)
            local text = redis.call('LINDEX', list, -1)
            return text and string.match(text, '^.*"x%-minibroker%-expires": ?(%d+)')
        end
        requires('INCR/0 GET/0 DEL/0 HSET/2 ZADD/2')
        release_due(ARGV[4] == '1')
        local out, size_of_out = {}, 0
        for place = 1, lists do
            while #out < most and size_of_out < room do
                if sweep_time and is_unexpired(next_expiry_in(KEYS[place])) then break end
                local text = redis.call('RPOP', KEYS[place])
                if not text then break end
                size_of_out = size_of_out + #text
                local new = redis.call('INCR', seq)
                local number = redis.call('GET', order_of(text)) or new
                redis.call('DEL', order_of(text))
                local id = table.concat({place, number, new, clock[1] .. clock[2], ARGV[1]}, ':')
                redis.call('HSET', bodies, id, text)
                redis.call('ZADD', leases, now + ARGV[3], id)
                local count = count_of(text)
                local before = redis.call('INCR', count) - 1
                redis.call('EXPIRE', count, 86400)
                out[#out + 1] = {id, text, before}
            end
        end
        if sweep_time then return {out, next_expiry} end
        if #out > 0 then return {out, ARGV[5] == '1' and size()} end
        return {out, until_due(delayed), {KEYS[1], ''}}
    """,
    "ack": """
        return settle(function(id)
            if redis.call('ZREM', leases, id) == 0 then return false end
            local text = redis.call('HGET', bodies, id)
            if text then redis.call('DEL', count_of(text)) end
            redis.call('HDEL', bodies, id)
            return true
        end)
    """,
    "nack": """
        settle(function(id) release(id, ARGV[2]) end)
        requeue()
    """,
    "abandon": """
        for _, id in ipairs(redis.call('ZRANGE', leases, 0, -1)) do
            if string.sub(id, -#ARGV[1]) == ARGV[1] then release(id, '0') end
        end
        requeue()
    """,
    "renew": """
        return settle(function(id)
            return redis.call('ZREM', leases, id) == 1
                and redis.call('ZADD', leases, now + ARGV[2], id)
        end)
    """,
    "purge": """
        for _, key in ipairs({delayed, leases}) do
            local ids = redis.call('ZRANGEBYSCORE', key, '-inf', now, 'LIMIT', 0, purge_batch)
            if #ids > 0 then
                redis.call('ZREM', key, unpack(ids))
                redis.call('HDEL', bodies, unpack(ids))
                return {#ids, ''}
            end
        end
        local count = size()
        unlink({unpack(KEYS, 1, lists)})
        return {count}
    """,
}


class ListLayout(Layout):
    """A queue stored in Kombu's lists, with sorted sets for leased and delayed messages."""

    scripts = build_scripts(LIST_FUNCTIONS, LIST_STEPS)
    key_suffixes = (":leases", ":delayed", ":bodies", ":seq")

    def __init__(self, queue: str, base: str, names: KombuNames) -> None:
        super().__init__(queue, base)
        self.names = names
        self.keys = [*names.list_keys(queue), *self.keys]
        self.counters = []

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """Return an LPUSH command, or the `hold` script call for a delayed message."""
        text = encode_envelope(outgoing.message, outgoing.expires)
        index = self.names.list_index(outgoing.message.properties.priority)
        if outgoing.delay:
            return "hold", [outgoing.delay, index + 1, text]
        return None, ["LPUSH", self.keys[index], text]

    def decode(self, answer: Any, consumer: str) -> list[Leased]:
        """Decode the reply of the `take` script: lease ID, text and earlier deliveries."""
        leased = []
        for token, text, count in answer:
            found = decode_envelope(text, self.queue, (token,), count)
            leased.append(found or Leased(self.queue, (token,), self._foreign(text), count))
        return leased

    def _foreign(self, body: bytes) -> Message:
        kind = guess_content_type(body.decode(errors="replace"))
        return foreign(body, self.queue, kind if kind == "application/json" else None)
