"""The Lua scripts for the stream and sorted-set layouts. Redis runs each script atomically.

The scripts require Redis 6.2 and use the server's clock. They receive a queue's keys in the order
defined in `layouts`.

A server that is out of memory and cannot evict keys rejects a script whose first write could
allocate memory. Every script that does not store a new message therefore starts with a removal, so
that a consumer can start on a full server and drain it. The removal need not find anything. Source:
redis.io, "Scripting with Lua" and "OOM error".
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import cast

import msgpack

from ...remote.driver import Leased

EVEN_IF_FULL = "redis.pcall('XDEL', KEYS[1], '0-0') "
"""A removal that never finds anything. Redis counts it as a write, whatever the key's type."""

NOW = """
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
"""

# Compares the server with a topology checkpoint, given as four arguments from `first` on: the
# counter's key and value, and the change stream's key and entry ID. An unreadable key passes.
IS_CURRENT = """
local function is_current(first)
    local counter, change = redis.pcall('GET', ARGV[first]) or '', ARGV[first + 3]
    if type(counter) == 'string' and counter ~= ARGV[first + 1] then return false end
    if change == '' then return true end
    local found = redis.pcall('XRANGE', ARGV[first + 2], change, change)
    return found.err or found[1]
end
"""

# The start of every `take` script. ARGV: consumer, limit, lease duration, whether to reclaim
# expired leases, whether to count the remaining messages, the time for an expiry sweep or '', and
# optionally a topology checkpoint.
_BEGIN_TAKE = (
    IS_CURRENT
    + """
if ARGV[7] and not is_current(7) then return false end
local most, sweep_time, next_expiry = tonumber(ARGV[2]), tonumber(ARGV[6]), false
-- Return whether a sweep must leave a message with this expiry time in the queue.
local function is_unexpired(expires)
    expires = tonumber(expires)
    if expires and expires <= sweep_time then return false end
    if expires then next_expiry = math.min(expires, next_expiry or expires) end
    return true
end
"""
)

# Functions shared by the scripts of all layouts.
_COMMON = """
-- A reply exceeds this size by at most a few messages: 100 MiB would take the server seconds.
local room = 8388608
local purge_batch = 1000
-- Redis does not roll back a failed script, so check the ACL before a message leaves its key. Each
-- item of `commands` is a name and its number of arguments after the key.
-- Redis 6.2 cannot query the ACL, so `with_denied_commands` fills in `denied` there.
local denied = ''
local may_run = redis.acl_check_cmd
    or denied ~= '' and function(name) return not string.find(denied, ' ' .. name .. ' ') end
local permitted = {}
local function requires(commands)
    if permitted[commands] or not may_run then return end
    for name, count in string.gmatch(commands, '(%u+)/(%d)') do
        if not may_run(name, KEYS[1], unpack({'0', '0', '0', '0'}, 1, count + 0)) then
            error({err = 'NOPERM consuming from this queue requires the command ' .. name})
        end
    end
    permitted[commands] = true
end
local function until_due(key)
    local first = redis.call('ZRANGE', key, 0, 0, 'WITHSCORES')
    return first[2] and math.max(0, first[2] - now) or -1
end
local function wake(key)
    redis.call('XTRIM', key, 'MAXLEN', 0)
    redis.call('XADD', key, '*', 'n', '1')
end
-- Unlike DEL, UNLINK frees a large key in the background.
local function unlink(keys)
    if type(redis.pcall('UNLINK', unpack(keys))) == 'table' then redis.call('DEL', unpack(keys)) end
end
local function map_of(list)
    local map = {}
    for place = 1, #list, 2 do map[list[place]] = list[place + 1] end
    return map
end
local function last_of(key)
    if redis.call('EXISTS', key) == 0 then return {key, '0-0'} end
    return {key, map_of(redis.call('XINFO', 'STREAM', key))['last-generated-id']}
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

# Tries `commands` on a temporary key, and replies with the forbidden ones between spaces, or with
# nil if scripts can query the ACL. Redis offers only the error's text to recognize a denial.
_FIND_DENIED = """
if redis.acl_check_cmd then return end
local key, denied = KEYS[#KEYS] .. ':probe', ''
for name, count in string.gmatch(commands, '(%u+)/(%d)') do
    local reply = redis.pcall(name, key, unpack({'0', '0', '0', '0'}, 1, count + 0))
    if type(reply) == 'table' and string.find(reply.err or '', "can't run this command") then
        denied = denied .. ' ' .. name .. ' '
    end
    redis.pcall('DEL', key)
end
return denied
"""

# Acks one stream entry, and appends 1 to a key, or 0 if the lease was lost. It is sent with every
# call, so it is short. KEYS: stream, outcomes. ARGV: the token, as "ID count owner". A lost lease
# acks the ID 0-0, so that a full server accepts the APPEND. The key has no TTL while its consumer
# exists, because the `volatile-*` policies would evict it.
SILENT_ACK = """local r,s,g=redis.call,KEYS[1],'minibroker'
local i,n,o=ARGV[1]:match'(%S+) (%d+) (.+)'
local p=redis.pcall('XPENDING',s,g,i,i,'1')[1]
local k=p and p[2]==o and p[4]==n+0
r('XACK',s,g,k and i or '0-0')
if k then r('XDEL',s,i) end
r('APPEND',KEYS[2],k and '1' or '0')"""


def pack_tokens(leases: Iterable[Leased]) -> bytes:
    """Pack the lease tokens into one argument, as each argument costs more than an ack."""
    columns = list(zip(*[each.token for each in leases], strict=True))
    return cast("bytes", msgpack.packb(columns, use_bin_type=False))


def build_scripts(functions: str, steps: dict[str, str]) -> dict[str, str]:
    """Assemble the complete script for each operation of a layout.

    All but `ack` and `delete` can use `now`.

    `take` replies with the messages and, on request, the remaining count. If there are no messages,
    it replies with the milliseconds until the next one is due and the keys to wait on, each with
    its last ID. An expiry sweep takes only the expired messages at the head, and replies with them
    and the next expiry time. If the topology checkpoint is outdated, the reply is nil.

    `purge` does a limited amount of work. Its argument is a state, which is empty at first. It
    replies with a count and, unless it has finished, the next call's state.
    """
    defaults = {"size": "return size()", "delete": "unlink(KEYS)"}
    steps = {**defaults, **steps, "take": _BEGIN_TAKE + steps["take"]}
    scripts = {
        name: ("" if name in {"ack", "delete"} else NOW) + _COMMON + functions + step
        for name, step in steps.items()
    }
    required = " ".join(sorted(set(re.findall(r"[A-Z]+/\d", scripts["take"]))))
    return {**scripts, "find_denied": f"local commands = '{required}'{_FIND_DENIED}"}


def with_denied_commands(scripts: dict[str, str], denied: str) -> dict[str, str]:
    """Return scripts that fail before they need a command from the reply of `find_denied`."""
    return {
        name: source.replace("local denied = ''", f"local denied = '{denied}'")
        for name, source in scripts.items()
    }


# KEYS: stream, requeued (sorted set), delayed (sorted set), held (hash), wake (stream).
# The consumer '-' owns requeued entries. A member of the delayed set is either 'r:' plus the ID of
# a requeued entry, or the ID of a new message in the held hash. A consumer's name ends with its
# lease duration, as in `1f0c:30000ms`.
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
    requires('ZADD/2')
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
-- Return the number of ready messages, without those whose lease has expired.
local function size()
    local pending = redis.call('XPENDING', KEYS[1], group)[1]
    -- An entry that was deleted while it was leased still counts as pending.
    return math.max(redis.call('XLEN', KEYS[1]) - pending, 0) + redis.call('ZCARD', KEYS[2])
        + redis.call('ZCOUNT', KEYS[3], '-inf', now)
end
-- Return the IDs of the entries that are idle for longer than their holder's lease. A stored
-- consumer whose name has no duration has the default lease.
local function expired_leases()
    local ids = {}
    for _, holder in ipairs(redis.call('XPENDING', KEYS[1], group)[4] or {}) do
        local name, count = holder[1], holder[2]
        if name ~= '-' then
            local lease = string.match(name, ':(%d+)ms$') or 30000
            local rows = redis.call('XPENDING', KEYS[1], group, 'IDLE', lease,
                '-', '+', count, name)
            for _, row in ipairs(rows) do ids[#ids + 1] = row[1] end
        end
    end
    return ids
end
local function last_delivered()
    for _, row in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
        if map_of(row).name == group then return map_of(row)['last-delivered-id'] end
    end
    error({err = 'NOGROUP the consumer group is missing'})
end
local function consumers()
    local found = redis.pcall('XINFO', 'CONSUMERS', KEYS[1], group)
    return ipairs(found.err and {} or found)
end
-- A killed consumer can leave the outcomes of silent acks behind. A live one may still read them.
local function expire_outcomes(name) redis.pcall('EXPIRE', KEYS[1] .. ':acks:' .. name, 86400) end
-- Make up to `limit` delayed messages ready if they are due.
local function release_due(limit)
    for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[3], '-inf', now, 'LIMIT', 0, limit)) do
        requires(string.sub(id, 1, 2) == 'r:' and 'ZADD/2' or 'HGET/1 HDEL/1 XADD/3')
        redis.call('ZREM', KEYS[3], id)
        if string.sub(id, 1, 2) == 'r:' then
            requeue(string.sub(id, 3))
        else
            local packed = redis.call('HGET', KEYS[4], id)
            redis.call('HDEL', KEYS[4], id)
            if packed then redis.call('XADD', KEYS[1], '*', unpack(cmsgpack.unpack(packed))) end
        end
    end
end
"""

STREAM_STEPS = {
    "declare": """
        -- Create the consumer group unless it exists.
        if not redis.pcall('XPENDING', KEYS[1], group, '-', '+', 1).err then return end
        redis.pcall('XDEL', KEYS[1], '0-0')
        local made = redis.pcall('XGROUP', 'CREATE', KEYS[1], group, '0', 'MKSTREAM')
        if made.err and not string.find(made.err, 'BUSYGROUP') then return made end
    """,
    "size": "return size() + #expired_leases()",
    "hold": """
        -- Store a delayed message. ARGV: delay, packed fields.
        local id = redis.call('INCR', KEYS[1] .. ':held-ids')
        redis.call('HSET', KEYS[4], id, ARGV[2])
        redis.call('ZADD', KEYS[3], now + ARGV[1], id)
        wake(KEYS[5])
        return id
    """,
    "take": """
        local out, taken, size_of_out, before = {}, 0, 0, {}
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
        local function stops_sweep(entry)
            if not entry then return false end
            local fields = map_of(entry[2])
            -- As `parse_time`: another program's time must have 13 digits.
            local pattern = fields.routing_key and '^%d+$' or '^[1-9]' .. ('%d'):rep(12) .. '$'
            return is_unexpired(fields.body and string.match(fields.expires or '', pattern))
        end
        local function peek_requeued(id, count)
            return redis.call('XCLAIM', KEYS[1], group, '-', 0, id, 'RETRYCOUNT', count)[1]
        end
        local function peek_undelivered()
            local read = redis.call('XREAD', 'COUNT', 1, 'STREAMS', KEYS[1], last_delivered())
            return read and read[1][2][1]
        end
        release_due(100)
        if ARGV[4] == '1' then
            for _, id in ipairs(expired_leases()) do release(id, '0') end
        end
        while taken < most and size_of_out < room do
            local id = redis.call('ZRANGE', KEYS[2], 0, 0)[1]
            if not id then break end
            local row = pending(id)
            if sweep_time and row[2] == '-' and stops_sweep(peek_requeued(id, row[4])) then
                return {out, next_expiry}
            end
            requires('XCLAIM/4')
            redis.call('ZREM', KEYS[2], id)
            if row[2] == '-' then
                local got = redis.call('XCLAIM', KEYS[1], group, ARGV[1], 0, id)[1]
                if got then add(got, row[4])
                else redis.call('XACK', KEYS[1], group, id) end -- the entry was deleted
            end
        end
        while taken < most and size_of_out < room do
            if sweep_time and stops_sweep(peek_undelivered()) then break end
            -- The entries read so far predict how many more fit into the reply.
            local fitting = math.ceil((room - size_of_out) * taken / (size_of_out + 1))
            local count = sweep_time and 1 or math.max(math.min(most - taken, fitting, 20), 1)
            local read = redis.call('XREADGROUP', 'GROUP', group, ARGV[1],
                'COUNT', count, 'STREAMS', KEYS[1], '>')
            if not read then break end
            for _, got in ipairs(read[1][2]) do add(got, 0) end
        end
        if sweep_time then return {out, next_expiry} end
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
        for _, row in consumers() do
            local info = map_of(row)
            if info.pending == 0 and info.idle >= tonumber(ARGV[2]) and info.name ~= '-'
                and (ARGV[1] == '' or ARGV[1] == info.name) then
                redis.pcall('XGROUP', 'DELCONSUMER', KEYS[1], group, info.name)
                expire_outcomes(info.name)
            end
        end
    """,
    "delete": "for _, row in consumers() do expire_outcomes(map_of(row).name) end unlink(KEYS)",
    "purge": """
        -- The state is the ID of the last entry to delete, so that later publishes are kept.
        local last, ids = ARGV[1], {}
        if last == '' then
            for _, id in ipairs(expired_leases()) do release(id, '0') end
            release_due(purge_batch)
            for _, id in ipairs(redis.call('ZRANGE', KEYS[2], 0, purge_batch - 1)) do
                redis.call('ZREM', KEYS[2], id)
                if pending(id)[2] == '-' then ids[#ids + 1] = id end
            end
            delete(ids)
            local has_more = redis.call('ZCARD', KEYS[2]) > 0 or until_due(KEYS[3]) == 0
            if has_more then return {#ids, ''} end
            last = last_of(KEYS[1])[2]
        end
        -- Trimming is much faster than XDEL, but cannot skip the leased entries at the head.
        local trimmed = redis.call('XPENDING', KEYS[1], group)[1] > 0 and 0
            or redis.call('XTRIM', KEYS[1], 'MINID', '~', last, 'LIMIT', 10 * purge_batch)
        if trimmed > 0 then return {#ids + trimmed, last} end
        local count, previous = #ids, last_delivered()
        while count < purge_batch and room > 0 do
            local entries = redis.call('XRANGE', KEYS[1], '(' .. previous, last, 'COUNT', 20)
            if #entries == 0 then return {count} end
            ids = {}
            for at, entry in ipairs(entries) do ids[at], room = entry[1], room - #entry[2][2] end
            count, previous = count + redis.call('XDEL', KEYS[1], unpack(ids)), ids[#ids]
        end
        return {count, last}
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
-- Make the messages ready whose delay or lease is over.
local function release_due(limit)
    for _, key in ipairs({KEYS[3], KEYS[2]}) do
        for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', now, 'LIMIT', 0, limit)) do
            requires('HDEL/1 HGET/1 ZADD/2')
            redis.call('ZREM', key, id)
            release(id, '0')
        end
    end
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
        return seq
    """,
    "take": """
        -- Lua cannot unpack the binary field names, but `expires` is always the last field.
        local function expiry_of(packed)
            return string.match(string.sub(packed, -40), '\\196\\7expires.(%d+)$')
        end
        release_due(-1)
        local out, size_of_out = {}, 0
        for _, id in ipairs(redis.call('ZRANGE', KEYS[1], 0, most - 1)) do
            if size_of_out >= room then break end
            local body = redis.call('HGET', KEYS[4], id)
            if sweep_time and is_unexpired(expiry_of(body)) then break end
            requires('HINCRBY/2 ZADD/2 HSET/2 HDEL/1')
            redis.call('ZREM', KEYS[1], id)
            local count = redis.call('HINCRBY', KEYS[6], id, 1)
            -- The time keeps the token unique if the queue's keys are deleted and IDs repeat.
            local owner = ARGV[1] .. ':' .. count .. ':' .. clock[1] .. clock[2]
            redis.call('ZADD', KEYS[2], now + ARGV[3], id)
            redis.call('HSET', KEYS[7], id, owner)
            size_of_out = size_of_out + #body
            out[#out + 1] = {id, body, count - 1, owner}
        end
        if sweep_time then return {out, next_expiry} end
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
            if string.find(owner, ARGV[1], 1, true) == 1 then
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
        release_due(purge_batch)
        local ids = redis.call('ZRANGE', KEYS[1], 0, purge_batch - 1)
        for _, id in ipairs(ids) do
            redis.call('ZREM', KEYS[1], id)
            delete(id)
        end
        return #ids == purge_batch and {#ids, ''} or {#ids}
    """,
}
