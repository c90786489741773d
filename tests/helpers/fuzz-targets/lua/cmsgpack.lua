-- ARGV[1] is MessagePack that can be unpacked. Each value must be the same whether it is unpacked with the others,
-- alone, or after it was packed again.

-- `cmsgpack.pack` writes nil for a table that lies deeper.
local MAX_PACKED_NESTING = 16

local function nesting(value)
  if type(value) ~= 'table' then return 0 end
  local deepest = 0
  for key, item in pairs(value) do
    deepest = math.max(deepest, nesting(key), nesting(item))
  end
  return deepest + 1
end

local function is_same(a, b)
  if type(a) ~= 'table' or type(b) ~= 'table' then
    local are_nan = a ~= a and b ~= b
    return a == b or are_nan
  end
  -- A key that is a table can't be looked up in a copy, so those are only counted.
  local surplus = 0
  for key, item in pairs(a) do
    if type(key) ~= 'table' and not is_same(item, b[key]) then return false end
    surplus = surplus + 1
  end
  for _ in pairs(b) do surplus = surplus - 1 end
  return surplus == 0
end

local function check(...)
  local values = {...}
  local offset = 0
  for place = 1, select('#', ...) do
    local value = values[place]
    local alone
    offset, alone = cmsgpack.unpack_one(ARGV[1], offset)
    assert(is_same(value, alone), 'unpack_one gives another value')
    if nesting(value) <= MAX_PACKED_NESTING then
      assert(is_same(value, cmsgpack.unpack(cmsgpack.pack(value))), 'pack changes a value')
    end
  end
  assert(offset == -1 or ARGV[1] == '', 'unpack has left bytes')
end

check(cmsgpack.unpack(ARGV[1]))
