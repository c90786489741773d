-- ARGV[1] is a format that can unpack the record in ARGV[2]. `size` and `pack` must agree with `unpack`.

-- Lua's numbers hold the integers below this exactly.
local MAX_EXACT = 2 ^ 53

local format = ARGV[1]
local record = ARGV[2]
local values = {struct.unpack(format, record)}
local bytes = table.remove(values) - 1
assert(bytes <= #record, 'unpack has read beyond the record')

local has_size, size = pcall(struct.size, format)
assert(not has_size or size == bytes, 'size gives another length')

-- `c0` takes the value before it as its length, so `pack` would miss that value.
if format:find('c0', 1, true) then return end

local packed = struct.pack(format, unpack(values))
assert(#packed == bytes, 'pack gives another length')
local again = {struct.unpack(format, packed)}
for place, value in ipairs(values) do
  if type(value) == 'string' or math.abs(value) < MAX_EXACT then
    assert(again[place] == value, 'pack changes a value')
  end
end
