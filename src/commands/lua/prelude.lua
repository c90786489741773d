-- Builds the sandboxed environment that scripts see.
--
-- Lua functions that access the system or could corrupt memory are not exposed. Every run gets fresh
-- tables, so that no state leaks from one script to the next.

local native = ...
local byte, find, rep, sub = string.byte, string.find, string.rep, string.sub
local concat, modf = table.concat, math.modf
local fatal, setfenv, setmetatable, xpcall = native.fatal, setfenv, setmetatable, xpcall

-- The maximum number of results of a C function (`LUAI_MAXCSTACK`).
local max_results = 8000

-- The globals of the running script.
local environment

-- Converts an argument to the 32-bit int that a C function would see; nil if it isn't a number. Callers
-- pass on this result, not the original: C's conversion of a huge number depends on the CPU.
local function int(value, default)
  if value == nil then
    return default
  end
  local number = tonumber(value)
  if number then
    return number > -2 ^ 63 and number < 2 ^ 63 and (modf(number) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31 or 0
  end
end

math.random, math.randomseed = native.random, native.randomseed

-- Methods of strings, as in ("text"):rep(2), are found in this table. So it must be out of reach.
getmetatable('').__metatable = false
string.dump = nil

function string.rep(text, count)
  count = int(count)
  if text == '' and count then
    return ''
  elseif #tostring(text) * (count or 0) > native.max_text then
    native.reject_text()
  end
  return rep(text, count)
end

local create, resume = coroutine.create, coroutine.resume
local function resumed(ok, ...)
  if ok then
    return true, ...
  end
  return false, native.caught((...))
end

function coroutine.resume(...)
  return resumed(resume(...))
end

local function unwrap(ok, ...)
  if ok then
    return ...
  end
  error(native.caught((...)), 3)
end

-- Lua's own `wrap` prefixes an error with its line, which would hide that it is an out-of-memory error.
function coroutine.wrap(body)
  local thread = create(body)
  return function(...)
    return unwrap(resume(thread, ...))
  end
end

local redis = native.redis

function redis.error_reply(text)
  if type(text) ~= 'string' then
    return { err = 'ERR wrong number or type of arguments' }
  end
  text = byte(text) == 45 and sub(text, 2) or text -- 45 is a leading '-', which Redis strips.
  return { err = find(text, ' ', 1, true) and text or 'ERR ' .. text }
end

function redis.status_reply(text)
  if type(text) ~= 'string' then
    return { err = 'ERR wrong number or type of arguments' }
  end
  return { ok = text }
end

function redis.replicate_commands()
  return true
end

-- These exist for compatibility only: every write of a script is always replicated.
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 3
redis.REPL_SLAVE, redis.REPL_REPLICA = 2, 2
function redis.set_repl() end

local function reject()
  error('Attempt to modify a readonly table', 2)
end

-- For each library, a function that makes a script's own table of it.
local libraries = {}

-- Redis' libraries are read-only: a script gets an empty table whose metatable finds the functions.
for _, name in ipairs({ 'bit', 'cjson', 'cmsgpack', 'redis', 'struct' }) do
  local guard = { __index = native[name], __newindex = reject, __metatable = false }
  libraries[name] = function()
    return setmetatable({}, guard)
  end
end

-- Lua's libraries are copied. A generated table constructor does that several times as fast as a loop.
os = { clock = native.clock }
for _, name in ipairs({ 'coroutine', 'math', 'os', 'string', 'table' }) do
  local fields = {}
  for field in pairs(_G[name]) do
    fields[#fields + 1] = field .. ' = it.' .. field
  end
  local constructor = 'local it = ... return function() return {' .. concat(fields, ', ') .. '} end'
  libraries[name] = loadstring(constructor, '=' .. native.prelude)(_G[name])
end

-- What scripts find through their environment. They can't reach this table itself.
local globals = {
  _VERSION = _VERSION,
  assert = assert,
  error = error,
  getmetatable = getmetatable,
  ipairs = ipairs,
  next = next,
  pairs = pairs,
  rawequal = rawequal,
  rawget = rawget,
  rawset = rawset,
  select = select,
  setmetatable = setmetatable,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
}

-- Lua's own `unpack` crashes if the number of results overflows (CVE-2025-46817).
function globals.unpack(list, first, last)
  if first == nil and last == nil or type(list) ~= 'table' then
    return unpack(list)
  end
  local from, to = int(first, 1), int(last, #list)
  if from and to and to - from >= max_results then
    error('too many results to unpack', 2)
  end
  return unpack(list, from or first, to or last)
end

-- Lua's `pcall` has too little stack space for more than about 20 results, which a debug build
-- checks. So the results are passed in a table.
local function pack(...)
  return { count = select('#', ...), ... }
end

local function collect(called, ...)
  return pack(called(...))
end

function globals.pcall(...)
  local ok, result = pcall(collect, ...)
  if ok then
    return true, unpack(result, 1, result.count)
  end
  -- `pcall` returns the error of a command as a string, while a handler of `xpcall` gets a table.
  result = native.caught(result)
  if type(result) == 'table' and type(result.err) == 'string' then
    result = result.err
  end
  return false, result
end

function globals.xpcall(called, handle)
  local ok, result = xpcall(function()
    return collect(called)
  end, function(err)
    -- Skip the script's handler after an abort: if the time check has raised the error, none would run in it.
    if not native.is_aborted() then
      return (handle(native.caught(err)))
    end
  end)
  if ok then
    return true, unpack(result, 1, result.count)
  end
  -- No handler is called for an out-of-memory error.
  return false, native.caught(result)
end

-- Compiling can take time that grows with the square of the text's length. So the compiler gets the
-- text in short chunks, between which the time is checked.
local function compile(text, name)
  local chunk_bytes, from = 256, nil
  local function read()
    if not from then
      -- No bytecode begins with a space. And the next chunk isn't requested until the compiler has
      -- put `name` out of the garbage collector's reach (CVE-2025-49844).
      from = 1
      return ' '
    end
    from = from + chunk_bytes
    return sub(text, from - chunk_bytes, from - 1)
  end
  local ok, chunk, err = pcall(load, read, name)
  if ok and chunk then
    return chunk
  end
  return nil, native.caught(err or chunk)
end

function globals.loadstring(text, name)
  text = tostring(text)
  if #text > native.max_script then
    native.reject_script()
  end
  local chunk, err = compile(text, sub(name or text, 1, 100))
  return chunk and setfenv(chunk, environment), err
end

function globals.load(read, name)
  local parts = {}
  repeat
    local part = read()
    if part and type(part) ~= 'string' then
      return nil, 'reader function must return a string'
    end
    parts[#parts + 1] = part
  until not part or part == ''
  return globals.loadstring(concat(parts), name or '=(load)')
end

-- Other options, such as 'stop', are ignored, because they would affect later scripts.
function globals.collectgarbage(option)
  return (option == nil or option == 'collect' or option == 'count') and collectgarbage(option) or 0
end

-- The libraries that the last script has used.
local used = {}

-- Makes a library when a script first uses it.
local function find_library(_, name)
  if not libraries[name] then
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  elseif name == 'coroutine' then
    native.record_coroutine_use()
  end
  local library = libraries[name]()
  used[#used + 1] = name
  globals[name] = library
  return library
end

setmetatable(globals, { __index = find_library })
local guard = { __index = globals, __newindex = reject, __metatable = false }

local script
local function start()
  return (script())
end

-- Runs a script. Returns whether it has succeeded, and its result.
local function run(compiled, keys, arguments)
  for at = #used, 1, -1 do
    globals[used[at]] = nil
    used[at] = nil
  end
  environment = setmetatable({}, guard)
  globals.KEYS, globals.ARGV, globals._G = keys, arguments, environment
  globals.redis = libraries.redis()
  script = setfenv(compiled, environment)
  return xpcall(start, fatal)
end

return compile, run
