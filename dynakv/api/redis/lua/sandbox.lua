-- The environment of a Redis script, and the conversions between Lua values and Redis replies.
-- `worker.py` runs this chunk in a new interpreter for each script.
--
-- A script sees only the table `env` below. It cannot reach `call_host`, which is the only Python
-- object in use, because it has neither `debug` nor `getfenv`. It cannot load bytecode either, which
-- Lua 5.1 does not verify. A script can change the shared libraries, but only for its own run.
--
-- Source: https://redis.io/docs/latest/develop/programmability/lua-api/ (as of Redis 7.0)

local call_host, nesting_max, random_seed = ...
local concat, find, format, gsub, sub = table.concat, string.find, string.format, string.gsub, string.sub
local floor = math.floor
local OUT_OF_MEMORY = "not enough memory"

local function host(...)
  local called, succeeded, result = pcall(call_host, ...)
  if not called then error(OUT_OF_MEMORY, 0) end
  if not succeeded then error(result, 0) end
  return result
end

-- Replies ----------------------------------------------------------------------------------------

-- Return the Lua value of the encoded reply that begins at `start`, and the position after it.
local function decode_reply(data, start)
  local stop = find(data, "\r\n", start, true)
  local kind, line, after = sub(data, start, start), sub(data, start + 1, stop - 1), stop + 2
  if kind == "+" then return {ok = line}, after end
  if kind == "-" then return {err = line}, after end
  if kind == "_" then return false, after end
  local number = tonumber(line)
  if kind == ":" then return number, after end
  if number < 0 then return false, after end
  if kind == "$" then return sub(data, after, after + number - 1), after + number + 2 end
  local items = {}
  for i = 1, number do items[i], after = decode_reply(data, after) end
  return items, after
end

local function encode_line(kind, text)
  return kind .. gsub(text, "[\r\n]", " ") .. "\r\n"
end

local function encode_reply(value, null, depth)
  local kind = type(value)
  if kind == "string" then return "$" .. #value .. "\r\n" .. value .. "\r\n" end
  if kind == "number" then
    if not (value >= -2 ^ 63 and value < 2 ^ 63) then value = -2 ^ 63 end
    if value > -1 and value < 1 then return ":0\r\n" end
    return format(":%.0f\r\n", value < 0 and -floor(-value) or floor(value))
  end
  if value == true then return ":1\r\n" end
  if kind ~= "table" then return null end
  if depth > nesting_max then return "-ERR reached lua stack limit\r\n" end
  if type(rawget(value, "err")) == "string" then return encode_line("-", value.err) end
  if type(rawget(value, "ok")) == "string" then return encode_line("+", value.ok) end
  local items = {}
  for i, item in ipairs(value) do items[i] = encode_reply(item, null, depth + 1) end
  return "*" .. #items .. "\r\n" .. concat(items)
end

-- The table `redis` ------------------------------------------------------------------------------

local function ignore() end

local redis = {
  log = ignore, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  set_repl = ignore, REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

function redis.pcall(...)
  local count, request = select("#", ...), {...}
  if count == 0 then
    return {err = "ERR Please specify at least one argument for this redis lib call"}
  end
  for i = 1, count do
    if type(request[i]) == "number" then
      request[i] = format("%.17g", request[i])
    elseif type(request[i]) ~= "string" then
      return {err = "ERR Lua redis lib command arguments must be strings or integers"}
    end
  end
  return (decode_reply(host("call", unpack(request)), 1))
end

local protected_call = redis.pcall

function redis.call(...)
  local reply = protected_call(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

function redis.error_reply(text)
  if type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  text = gsub(text, "^%-", "")
  return {err = find(text, " ", 1, true) and text or "ERR " .. text}
end

function redis.status_reply(text)
  if type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  return {ok = text}
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then error({err = "ERR wrong number of arguments"}) end
  local kind = type((...))
  return host("sha1hex", (kind == "string" or kind == "number") and tostring((...)) or "")
end

function redis.setresp(version)
  if version ~= 2 then error({err = "ERR DynaKV supports only RESP version 2 inside scripts"}) end
end

function redis.replicate_commands() return true end

-- Other libraries --------------------------------------------------------------------------------

local json_null = newproxy()
local cjson = {null = json_null}

function cjson.encode(value) return host("encode_json", value) end

function cjson.decode(text)
  if type(text) ~= "string" and type(text) ~= "number" then
    error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2)
  end
  return host("decode_json", tostring(text), function() return {} end, json_null)
end

local bit = {}
for name in string.gmatch("tobit bnot band bor bxor lshift rshift arshift rol ror bswap", "%S+") do
  bit[name] = function(...)
    local numbers = {...}
    for i = 1, math.max(select("#", ...), 1) do
      numbers[i] = tonumber(numbers[i] or "")
        or error(format("bad argument #%d to '%s' (number expected)", i, name), 2)
    end
    return host("bit", name, unpack(numbers))
  end
end

function bit.tohex(value, digits)
  digits = digits or 8
  local text = format(digits < 0 and "%08X" or "%08x", bit.tobit(value) % 2 ^ 32)
  return sub(text, 9 - math.min(math.abs(digits), 8))
end

local env = {redis = redis, cjson = cjson, bit = bit}
for name in string.gmatch([[
  _VERSION assert collectgarbage coroutine error gcinfo getmetatable ipairs math next pairs rawequal
  rawget rawset select setmetatable string table tonumber tostring type xpcall]], "%S+") do
  env[name] = _G[name]
end
env._G = env
string.dump = nil
-- The C library keeps one generator for the whole process, which an earlier script may have seeded.
math.randomseed(random_seed)

-- The `unpack` of Lua 5.1 overflows an integer if the range is huge (CVE-2025-46817).
function env.unpack(list, first, last)
  first, last = tonumber(first or 1), tonumber(last or #list)
  if not (first > -2 ^ 30 and first < 2 ^ 30 and last > -2 ^ 30 and last < 2 ^ 30) then
    error("too many results to unpack", 2)
  end
  return unpack(list, first, last)
end

-- As in Redis, `pcall` returns the error of a command as a string.
local function flatten_error(succeeded, ...)
  if not succeeded and type((...)) == "table" and type(rawget((...), "err")) == "string" then
    return false, (...).err
  end
  return succeeded, ...
end

function env.pcall(...) return flatten_error(pcall(...)) end

-- Running a script -------------------------------------------------------------------------------

-- Return the text of an uncaught error, with the script's line at which it occurred.
local function describe_error(problem, sha)
  if problem == OUT_OF_MEMORY then return problem end
  local text = type(problem) == "table" and rawget(problem, "err")
  if type(text) ~= "string" then text = "ERR " .. tostring(problem) end
  for level = 2, 20 do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == "@user_script" then
      return text .. " script: " .. sha .. ", on @user_script:" .. frame.currentline .. "."
    end
  end
  return text .. " script: " .. sha
end

-- Return the encoded reply of a script, or nil if the script ran out of memory.
return function(source, sha, keys, arguments, null, compile_only)
  local script, problem = nil, "user_script:1: precompiled scripts are not allowed"
  if sub(source, 1, 1) ~= "\27" then
    -- The chunk name is a constant, so Lua cannot free it while parsing (CVE-2025-49844).
    script, problem = loadstring(gsub(source, "^#!", "--"), "@user_script")
  end
  if problem == OUT_OF_MEMORY then return nil end
  if not script then return encode_line("-", "ERR Error compiling script (new function): " .. problem) end
  if compile_only then return "" end
  env.KEYS, env.ARGV = keys, arguments
  setfenv(script, setmetatable(env, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = false,
  }))
  local succeeded, result = xpcall(script, function(raised) return describe_error(raised, sha) end)
  if succeeded then return encode_reply(result, null, 1) end
  if result == OUT_OF_MEMORY then return nil end
  return encode_line("-", type(result) == "string" and result or "ERR unknown error")
end
