"""The Lua scripts for the stream and sorted-set layouts. Redis runs each script atomically.

The scripts require Redis 6.2 and use the server's clock. They receive a queue's keys in the order
defined in `layouts`.

A server that is out of memory and cannot evict keys rejects a script whose first write could
allocate memory. Every script that does not store a message therefore starts with a removal, so that
a full server can still be drained. Source: redis.io, "Scripting with Lua" and "OOM error".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import cast

import msgpack

from ..driver import Leased

_NOW = """
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
"""

# Functions shared by the scripts of all layouts.
_COMMON = """
-- A reply exceeds this size by at most a few messages: 100 MiB would take the server seconds.
local room = 8388608
local function until_due(key)
    local first = redis.call('ZRANGE', key, 0, 0, 'WITHSCORES')
    return first[2] and math.max(0, first[2] - now) or -1
end
local function wake(key)
    redis.call('XTRIM', key, 'MAXLEN', 0)
    redis.call('XADD', key, '*', 'n', '1')
end
local function last_of(key)
    if redis.call('EXISTS', key) == 0 then return {key, '0-0'} end
    local info = redis.call('XINFO', 'STREAM', key)
    for place = 1, #info, 2 do
        if info[place] == 'last-generated-id' then return {key, info[place + 1]} end
    end
end
-- ARGV of ack, nack and renew: the packed lease tokens, then a delay or the lease duration.
local function tokens()
    local columns = cmsgpack.unpack(ARGV[1])
    return columns[1], columns[2] or {}, columns[3] or {}
end
-- Call `act` with each token, and return the indexes of the leases that it reports as lost.
local function settle(act)
    local lost, ids, owners, counts = {}, tokens()
    for place = 1, #ids do
        if not act(ids[place], owners[place], counts[place]) then lost[#lost + 1] = place - 1 end
    end
    return lost
end
"""

WAKE = _COMMON + "for _, key in ipairs(KEYS) do wake(key) end"


def pack_tokens(leases: Iterable[Leased]) -> bytes:
    """Pack the lease tokens into one argument, as each argument costs more than an ack."""
    columns = list(zip(*[each.token for each in leases], strict=True))
    return cast("bytes", msgpack.packb(columns, use_bin_type=False))


def build_scripts(functions: str, steps: dict[str, str]) -> dict[str, str]:
    """Assemble the complete script for each operation of a layout. All but `ack` can use `now`.

    `take` replies with the messages and, on request, the remaining count. If there are no messages,
    it replies with the milliseconds until the next one is due and the keys to wait on, each with
    its last ID.
    """
    return {
        name: ("" if name == "ack" else _NOW) + _COMMON + functions + step
        for name, step in {**steps, "size": "return size()"}.items()
    }


# KEYS: stream, requeued (sorted set), delayed (sorted set), held (hash), wake (stream).
# The consumer '-' owns requeued entries. A member of the delayed set is either 'r:' plus the ID of
# a requeued entry, or the ID of a new message in the held hash.
STREAM_FUNCTIONS = """
local group = 'minibroker'
-- Requeue in stream order. The ID's milliseconds and sequence number must fit a 53-bit score.
local function requeue(id)
    local clock, number = string.match(id, '(%d+)-(%d+)')
    local score = clock * 2048 + math.min(tonumber(number), 2047)
    redis.call('ZADD', KEYS[2], string.format('%.0f', score), id)
end
-- End a lease, making the message ready now or after a delay.
local function release(id, delay)
    if not redis.call('XCLAIM', KEYS[1], group, '-', 0, id, 'JUSTID')[1] then return end
    if delay == '0' then requeue(id) else redis.call('ZADD', KEYS[3], now + delay, 'r:' .. id) end
end
-- Return the ID, owner, idle time and delivery count (which XCLAIM increments).
local function pending(id)
    return redis.call('XPENDING', KEYS[1], group, id, id, 1)[1] or {}
end
-- A token consists of the ID, the owner and the delivery count.
local function stands(row, owner, count) return row[2] == owner and row[4] == count end
local function delete(ids)
    if #ids == 0 then return end
    redis.call('XACK', KEYS[1], group, unpack(ids))
    redis.call('XDEL', KEYS[1], unpack(ids))
end
-- Return the number of ready messages.
local function size()
    local pending = redis.call('XPENDING', KEYS[1], group)[1]
    -- An entry that was deleted while it was leased still counts as pending.
    return math.max(redis.call('XLEN', KEYS[1]) - pending, 0) + redis.call('ZCARD', KEYS[2])
end
"""

STREAM_STEPS = {
    "declare": """
        -- Create the consumer group unless it exists.
        local made = redis.pcall('XGROUP', 'CREATE', KEYS[1], group, '0', 'MKSTREAM')
        local failed = type(made) == 'table' and made.err
        if failed and not string.find(failed, 'BUSYGROUP') then return made end
    """,
    "hold": """
        -- Store a delayed message. ARGV: delay, packed fields.
        local id = redis.call('INCR', KEYS[1] .. ':held-ids')
        redis.call('HSET', KEYS[4], id, ARGV[2])
        redis.call('ZADD', KEYS[3], now + ARGV[1], id)
        wake(KEYS[5])
    """,
    "take": """
        -- ARGV: consumer, limit, lease duration, whether to reclaim expired leases, and whether
        -- to count the remaining messages.
        local most, out, taken, size_of_out, before = tonumber(ARGV[2]), {}, 0, 0, {}
        local function differ_in_body_only(fields, previous)
            if #fields ~= #previous or fields[1] ~= 'body' or previous[1] ~= 'body' then return end
            for place = 3, #fields do
                if fields[place] ~= previous[place] then return end
            end
            return true
        end
        -- The reply has three values per entry: its ID, its fields, and its earlier deliveries.
        -- If the other fields equal the previous entry's, only the body is sent.
        local function add(got, count)
            local fields = got[2]
            if differ_in_body_only(fields, before) then
                fields = fields[2]
                size_of_out = size_of_out + #fields
            else
                before = fields
                for _, value in ipairs(fields) do size_of_out = size_of_out + #value end
            end
            local last = 3 * taken
            out[last + 1] = got[1]
            out[last + 2] = fields
            out[last + 3] = count
            taken = taken + 1
        end
        for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[3], '-inf', now, 'LIMIT', 0, 100)) do
            redis.call('ZREM', KEYS[3], id)
            if string.sub(id, 1, 2) == 'r:' then
                requeue(string.sub(id, 3))
            else
                local packed = redis.call('HGET', KEYS[4], id)
                redis.call('HDEL', KEYS[4], id)
                if packed then
                    redis.call('XADD', KEYS[1], '*', unpack(cmsgpack.unpack(packed)))
                end
            end
        end
        local function claim(id, count)
            local got = redis.call('XCLAIM', KEYS[1], group, ARGV[1], 0, id)[1]
            if got then add(got, count)
            else redis.call('XACK', KEYS[1], group, id) end -- the entry was deleted
        end
        while taken < most and size_of_out < room do
            local id = redis.call('ZPOPMIN', KEYS[2])[1]
            if not id then break end
            local row = pending(id)
            if row[2] == '-' then claim(id, row[4]) end
        end
        if ARGV[4] == '1' and taken < most then
            local idle = redis.call('XPENDING', KEYS[1], group, 'IDLE', ARGV[3], '-', '+', most)
            for _, row in ipairs(idle) do
                if row[2] ~= '-' and taken < most and size_of_out < room then
                    claim(row[1], row[4])
                end
            end
        end
        while taken < most and size_of_out < room do
            local read = redis.call('XREADGROUP', 'GROUP', group, ARGV[1],
                'COUNT', math.min(most - taken, 20), 'STREAMS', KEYS[1], '>')
            if not read then break end
            for _, got in ipairs(read[1][2]) do add(got, 0) end
        end
        if taken > 0 then
            -- Clients parse one packed string much faster than a dozen strings per message. Large
            -- replies are not packed, to avoid copying the bodies.
            if size_of_out < 1048576 then out = cmsgpack.pack(out) end
            return {out, ARGV[5] == '1' and size()}
        end
        return {out, until_due(KEYS[3]), last_of(KEYS[1]), last_of(KEYS[5])}
    """,
    "ack": """
        local ids, owners, counts = tokens()
        -- The IDs are usually consecutive pending entries, so fetch them as one range.
        local rows = redis.pcall('XPENDING', KEYS[1], group, ids[1], ids[#ids], #ids)
        if rows.err then
            if not string.find(rows.err, 'NOGROUP') then return rows end
            return settle(function() return false end) -- the server lost its data
        end
        local mine, lost = {}, {}
        for place = 1, #ids do
            local id, row = ids[place], rows[place]
            if not row or row[1] ~= id then row = pending(id) end
            if stands(row, owners[place], counts[place]) then mine[#mine + 1] = id
            else lost[#lost + 1] = place - 1 end
        end
        delete(mine)
        return lost
    """,
    "nack": """
        settle(function(id, owner, count)
            if stands(pending(id), owner, count) then release(id, ARGV[2]) end
        end)
        wake(KEYS[5])
    """,
    "abandon": """
        -- Requeue all pending entries of a consumer. ARGV: consumer.
        local most = math.max(redis.call('XPENDING', KEYS[1], group)[1], 1)
        for _, row in ipairs(redis.call('XPENDING', KEYS[1], group, '-', '+', most, ARGV[1])) do
            release(row[1], '0')
        end
        wake(KEYS[5])
    """,
    "renew": """
        return settle(function(id, owner, count)
            return stands(pending(id), owner, count)
                and redis.call('XCLAIM', KEYS[1], group, owner, 0, id, 'JUSTID')
        end)
    """,
    "dismiss": """
        -- Delete consumers without pending entries. ARGV: consumer, or '' for all; minimum idle
        -- time in milliseconds. Permission errors are ignored.
        local found = redis.pcall('XINFO', 'CONSUMERS', KEYS[1], group)
        if found.err then return end
        for _, row in ipairs(found) do
            local info = {}
            for place = 1, #row, 2 do info[row[place]] = row[place + 1] end
            if info.pending == 0 and info.idle >= tonumber(ARGV[2]) and info.name ~= '-'
                and (ARGV[1] == '' or ARGV[1] == info.name) then
                redis.pcall('XGROUP', 'DELCONSUMER', KEYS[1], group, info.name)
            end
        end
    """,
    "purge": """
        local count, ids = 0, {}
        local function drop()
            delete(ids)
            count, ids = count + #ids, {}
        end
        while true do
            local id = redis.call('ZPOPMIN', KEYS[2])[1]
            if not id then break end
            if pending(id)[2] == '-' then ids[#ids + 1] = id end
            if #ids == 500 then drop() end
        end
        drop()
        while true do
            local read = redis.call('XREADGROUP', 'GROUP', group, '-', 'COUNT', 500,
                'STREAMS', KEYS[1], '>')
            if not read then break end
            for _, got in ipairs(read[1][2]) do ids[#ids + 1] = got[1] end
            drop()
        end
        return count
    """,
}

# KEYS: ready (sorted set), leases (sorted set), delayed (sorted set), bodies, scores, counts,
# owners (hashes), wake (stream).
SORTED_FUNCTIONS = """
-- A token consists of the message number and the owner.
local function end_lease(id, owner)
    return redis.call('HGET', KEYS[7], id) == owner and redis.call('ZREM', KEYS[2], id)
end
-- Make a message whose lease has ended ready, now or after a delay.
local function release(id, delay)
    redis.call('HDEL', KEYS[7], id)
    if delay == '0' then redis.call('ZADD', KEYS[1], redis.call('HGET', KEYS[5], id), id)
    else redis.call('ZADD', KEYS[3], now + delay, id) end
end
local function delete(id)
    for key = 4, 7 do redis.call('HDEL', KEYS[key], id) end
end
-- Return the number of ready messages.
local function size()
    local back = redis.call('ZCOUNT', KEYS[2], '-inf', now)
    return redis.call('ZCARD', KEYS[1]) + back + redis.call('ZCOUNT', KEYS[3], '-inf', now)
end
"""

SORTED_STEPS = {
    "put": """
        -- ARGV: delay, priority (0 is the lowest), packed fields.
        local seq = redis.call('INCR', KEYS[1] .. ':seq')
        local score = string.format('%.0f', (255 - ARGV[2]) * 10000000000000 + seq)
        redis.call('HSET', KEYS[4], seq, ARGV[3])
        redis.call('HSET', KEYS[5], seq, score)
        if ARGV[1] == '0' then redis.call('ZADD', KEYS[1], score, seq)
        else redis.call('ZADD', KEYS[3], now + ARGV[1], seq) end
        wake(KEYS[8])
    """,
    "take": """
        -- ARGV: consumer, limit, lease duration, unused, whether to count the remaining messages.
        for _, key in ipairs({KEYS[3], KEYS[2]}) do
            for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', now)) do
                redis.call('ZREM', key, id)
                release(id, '0')
            end
        end
        local out, size_of_out = {}, 0
        for _, id in ipairs(redis.call('ZRANGE', KEYS[1], 0, ARGV[2] - 1)) do
            if size_of_out >= room then break end
            redis.call('ZREM', KEYS[1], id)
            local count = redis.call('HINCRBY', KEYS[6], id, 1)
            local owner = ARGV[1] .. ':' .. count
            redis.call('ZADD', KEYS[2], now + ARGV[3], id)
            redis.call('HSET', KEYS[7], id, owner)
            local body = redis.call('HGET', KEYS[4], id)
            size_of_out = size_of_out + #body
            out[#out + 1] = {id, body, count - 1, owner}
        end
        if #out > 0 then return {out, ARGV[5] == '1' and size()} end
        local first = until_due(KEYS[3])
        local second = until_due(KEYS[2])
        if first < 0 or (second >= 0 and second < first) then first = second end
        return {out, first, last_of(KEYS[8])}
    """,
    "ack": """
        return settle(function(id, owner)
            if not end_lease(id, owner) then return false end
            delete(id)
            return true
        end)
    """,
    "nack": """
        settle(function(id, owner) if end_lease(id, owner) then release(id, ARGV[2]) end end)
        wake(KEYS[8])
    """,
    "abandon": """
        for _, id in ipairs(redis.call('ZRANGE', KEYS[2], 0, -1)) do
            local owner = redis.call('HGET', KEYS[7], id) or ''
            if string.match(owner, '^%x+') == ARGV[1] then
                end_lease(id, owner)
                release(id, '0')
            end
        end
        wake(KEYS[8])
    """,
    "renew": """
        return settle(function(id, owner)
            return end_lease(id, owner) and redis.call('ZADD', KEYS[2], now + ARGV[2], id)
        end)
    """,
    "purge": """
        local ids = redis.call('ZRANGE', KEYS[1], 0, -1)
        for _, id in ipairs(ids) do
            redis.call('ZREM', KEYS[1], id)
            delete(id)
        end
        return #ids
    """,
}
