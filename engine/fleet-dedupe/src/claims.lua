-- Applies one operation to each key, atomically. Repeating an operation is harmless.
--
-- ARGV[1] is the calling process's prefix for pending claims. Three arguments per key follow: the
-- action, a hook ID and a TTL in milliseconds. The action `replace:<hook ID>` is a claim that also
-- succeeds if that hook holds the key.
--
-- Returns one string per key: empty if the operation was applied, otherwise the key's value, or the
-- error from reading it. The action `count` always writes, and returns the previous value.
local COLON = 58
local prefix = ARGV[1]
local replies = {}
for i, key in ipairs(KEYS) do
  local action, id, ttl = ARGV[3 * i - 1], ARGV[3 * i], ARGV[3 * i + 1]
  local pending = prefix .. id
  local held = redis.pcall('GET', key)
  if action:byte(8) == COLON then
    action, held = 'claim', held ~= action:sub(9) and held
  end
  replies[i] = ''
  if type(held) == 'table' then
    replies[i] = held.err
  elseif action == 'count' then
    replies[i] = held or ''
    redis.call('SET', key, id, 'PX', ttl)
  -- A node grants a key to one hook at a time, so a new claim replaces an older one of its own. A
  -- hook that claims its own key is being released from quarantine again, after its node lost it.
  elseif held and held ~= pending
      and not (action == 'claim' and (held:sub(1, #prefix) == prefix or held:sub(-#id) == id)) then
    replies[i] = held
  elseif action == 'claim' or action == 'renew' then
    redis.call('SET', key, pending, 'PX', ttl)
  elseif action == 'promote' then
    redis.call('SET', key, id, 'PX', ttl)
  elseif action == 'release' then
    redis.call('DEL', key)
  elseif action == 'mark' then
    redis.call('SET', key, id)
  end
end
return replies
