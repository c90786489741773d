-- What scripts see of Lua.
--
-- The functions of Lua that aren't offered reach the system or can crash the process. Those that are
-- replaced could take time without a bound, while nothing checks the time. Every run has tables of its own, so
-- that no script leaves anything to the next one.

local native = ...
local byte, char, format, rep, sub = string.byte, string.char, string.format, string.rep, string.sub
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local foreach, foreachi = table.foreach, table.foreachi
local max, min, modf = math.max, math.min, math.modf

-- The most elements of a list that C handles at once. A table with 30 entries can have the length 2^29.
local max_steps = 50000

-- The most results of a function in C (`LUAI_MAXCSTACK`).
local max_results = 8000

-- The globals of the script that runs.
local environment

-- An argument as C sees it: 32 bits, which wrap around. It is nil if C refuses the argument. What is
-- checked must be given to C in place of the argument, since processors differ in the extreme cases.
local function int(value, default)
  if value == nil then
    return default
  end
  local number = tonumber(value)
  if number then
    return number > -2 ^ 63 and number < 2 ^ 63 and (modf(number) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31 or 0
  end
end

-- The ends of a part of a list. One of them is nil if C refuses the arguments.
local function range(list, first, last)
  if type(list) == 'table' then
    return int(first, 1), int(last, #list)
  end
end

-- A function that C can call many times. The time is checked only while Lua code runs.
local function timed(called)
  if type(called) ~= 'function' or getfenv(called) == environment then
    return called
  end
  return function(...)
    return called(...)
  end
end

-- For functions that convert all their arguments, which can be the same long string many times.
local function check_arguments(...)
  local count = select('#', ...)
  if count > 4 then
    local arguments, bytes = { ... }, 0
    for at = 1, count do
      if type(arguments[at]) == 'string' then
        bytes = bytes + #arguments[at]
      end
    end
    if bytes > native.max_arguments or count > 2 * max_results then
      native.refuse_arguments()
    end
  end
end

-- An error names the function by the variable through which it was called, so each has its own.
function math.max(...)
  check_arguments(...)
  return max(...)
end

function math.min(...)
  check_arguments(...)
  return min(...)
end

function string.char(...)
  check_arguments(...)
  return char(...)
end

function string.format(...)
  check_arguments(...)
  return format(...)
end

for _, name in ipairs({ 'band', 'bor', 'bxor' }) do
  local fold = native.bit[name]
  native.bit[name] = function(...)
    check_arguments(...)
    return fold(...)
  end
end

math.random, math.randomseed = native.random, native.randomseed

-- Methods of strings, as in ("text"):rep(2), are found in this table. So it must be out of reach.
getmetatable('').__metatable = false
string.dump = nil
string.find, string.match = native.find, native.match

function string.rep(text, count)
  count = int(count)
  if text == '' and count then
    return ''
  elseif #tostring(text) * (count or 0) > native.max_text then
    native.refuse_text()
  end
  return rep(text, count)
end

-- It takes more matches at once each time, since a call into Rust costs more than a match.
function string.gmatch(text, pattern)
  local from, most, at, last, list, count, width, _ = 0, 1, 0, 0
  return function()
    if at == last then
      list, count, width, _, from = native.captures(text, pattern, from, most)
      at, last, most = 0, count * width, most < 256 and 2 * most or most
    end
    if at < last then
      at = at + width
      return unpack(list, at - width + 1, at)
    end
  end
end
string.gfind = string.gmatch

function string.gsub(text, pattern, replacement, most)
  local kind = type(replacement)
  if kind == 'string' or kind == 'number' then
    return native.replace(text, pattern, replacement, most)
  elseif kind ~= 'function' and kind ~= 'table' then
    error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
  end
  -- The replacements take the place of the captures that were used.
  local list, count, width, ends = native.captures(text, pattern, nil, most)
  if kind == 'table' then
    for at = 1, count do
      list[at] = replacement[list[(at - 1) * width + 1]]
    end
  elseif width == 1 then
    for at = 1, count do
      list[at] = replacement(list[at])
    end
  else
    for at = 1, count do
      list[at] = replacement(unpack(list, (at - 1) * width + 1, at * width))
    end
  end
  return native.splice(text, ends, list), count
end

function table.insert(list, ...)
  if select('#', ...) ~= 2 then
    return insert(list, ...)
  end
  local position, value = ...
  local first, last = range(list, position)
  if position == nil or not first then
    return insert(list, ...)
  elseif last - first < max_steps then
    return insert(list, first, value)
  end
  for at = last, first, -1 do
    rawset(list, at + 1, rawget(list, at))
  end
  rawset(list, first, value)
end

function table.remove(list, position)
  if position == nil then
    return remove(list)
  end
  local first, last = range(list, position)
  if not first or first < 1 or last - first < max_steps then
    return remove(list, first or position)
  end
  local value = rawget(list, first)
  for at = first, last do
    rawset(list, at, rawget(list, at + 1))
  end
  return value
end

function table.concat(list, separator, first, last)
  if first == nil and last == nil and type(list) == 'table' and #list <= max_steps then
    return concat(list, separator)
  end
  local from, to = range(list, first, last)
  if not (from and to) or to - from < max_steps then
    return concat(list, separator, from or first, to or last)
  end
  local parts = {}
  for at = from, to, max_steps do
    parts[#parts + 1] = concat(list, separator, at, min(at + max_steps - 1, to))
  end
  return concat(parts, separator)
end

local function is_less(one, other)
  return one < other
end

function table.sort(list, is_before)
  return sort(list, is_before == nil and is_less or timed(is_before))
end

function table.foreach(list, visit)
  return foreach(list, timed(visit))
end

function table.foreachi(list, visit)
  return foreachi(list, timed(visit))
end

local create, resume = coroutine.create, coroutine.resume
local function resumed(is_done, ...)
  if is_done then
    return true, ...
  end
  return false, native.caught((...))
end

function coroutine.resume(...)
  return resumed(resume(...))
end

local function unwrap(is_done, ...)
  if is_done then
    return ...
  end
  error(native.caught((...)), 3)
end

-- Lua's own puts the line before an error, so that a lack of memory would look like any other.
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
  text = byte(text) == 45 and sub(text, 2) or text
  return { err = native.find(text, ' ', 1, true) and text or 'ERR ' .. text }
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

-- All nodes have what a script changes, whatever it chooses here.
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 3
redis.REPL_SLAVE, redis.REPL_REPLICA = 2, 2
function redis.set_repl() end

local libraries = {
  bit = native.bit,
  cjson = native.cjson,
  coroutine = coroutine,
  math = math,
  os = { clock = native.clock },
  string = string,
  table = table,
}

local functions = {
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

-- Lua's own crashes if the number of results overflows (CVE-2025-46817).
function functions.unpack(list, first, last)
  if first == nil and last == nil then
    return unpack(list)
  end
  local from, to = range(list, first, last)
  if from and to and to - from >= max_results then
    error('too many results to unpack', 2)
  end
  return unpack(list, from or first, to or last)
end

-- Lua's `pcall` has too little room on its stack for more than some 20 results, which a debug build
-- checks. So they come in a table.
local function pack(...)
  return { count = select('#', ...), ... }
end

local function collect(called, ...)
  return pack(called(...))
end

function functions.pcall(...)
  local is_done, result = pcall(collect, ...)
  if is_done then
    return true, unpack(result, 1, result.count)
  end
  -- The error of a command is a table for the function that `xpcall` gives it to, but a text here.
  result = native.caught(result)
  if type(result) == 'table' and type(result.err) == 'string' then
    result = result.err
  end
  return false, result
end

function functions.xpcall(called, handle)
  local is_done, result = xpcall(function()
    return collect(called)
  end, function(problem)
    -- After a failed check of the time, nothing would check it in this function.
    if not native.has_ended() then
      return (handle(native.caught(problem)))
    end
  end)
  if is_done then
    return true, unpack(result, 1, result.count)
  end
  -- No handler is called for a lack of memory.
  return false, native.caught(result)
end

-- Compiling can take time that grows with the square of the text's length. So the compiler gets the
-- text in short pieces, between which the time is checked.
local function compile(text, name)
  local piece_bytes, from = 256, nil
  local function read()
    if not from then
      -- No bytecode begins with a space. And the next piece isn't asked for until the compiler has
      -- put `name` out of the garbage collector's reach (CVE-2025-49844).
      from = 1
      return ' '
    end
    from = from + piece_bytes
    return sub(text, from - piece_bytes, from - 1)
  end
  local is_done, chunk, problem = pcall(load, read, name)
  if is_done and chunk then
    return chunk
  end
  return nil, native.caught(problem or chunk)
end

function functions.loadstring(text, name)
  text = tostring(text)
  if #text > native.max_script then
    native.refuse_script()
  end
  local chunk, problem = compile(text, sub(name or text, 1, 100))
  return chunk and setfenv(chunk, environment), problem
end

function functions.load(read, name)
  local parts = {}
  repeat
    local part = read()
    if part and type(part) ~= 'string' then
      return nil, 'reader function must return a string'
    end
    parts[#parts + 1] = part
  until not part or part == ''
  return functions.loadstring(concat(parts), name or '=(load)')
end

-- Lua collects by itself. To do it all at once could take long, while nothing checks the time.
function functions.collectgarbage(option)
  return option == 'count' and collectgarbage('count') or 0
end

local function copy(library)
  local copied = {}
  for name, value in next, library do
    copied[name] = value
  end
  return copied
end

-- Finds a global when a script first uses it.
local function find_global(globals, name)
  local found = functions[name]
  if not found then
    local library = libraries[name]
    if not library then
      if name == 'cmsgpack' or name == 'struct' then
        native.note_refusal()
      end
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    found = copy(library)
  end
  rawset(globals, name, found)
  return found
end

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

-- Runs a script. Returns whether it has succeeded, and its result.
local function run(script, call, try_call, keys, arguments)
  local redis = copy(redis)
  redis.call, redis.pcall = call, try_call
  local globals = { KEYS = keys, ARGV = arguments, redis = redis }
  setmetatable(globals, { __index = find_global })
  environment = setmetatable({}, { __index = globals, __newindex = refuse, __metatable = false })
  globals._G = environment
  setfenv(script, environment)
  return xpcall(function()
    return (script())
  end, native.fatal)
end

return compile, run
