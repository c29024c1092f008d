"""Similar or chosen names do not collide in the tables of Lua and of the server. The tests infer the hash from the order of a table."""

import pytest

from tests.harness import Server, StartServer

# Returns the positions at which a byte of a key has no influence on the order of `pairs`.
IGNORED_POSITIONS = """
local length, ignored = tonumber(ARGV[1]), {}
local function order(position, first, step)
  local keys, numbers = {}, {}
  for number = 0, 31 do
    keys[('x'):rep(position - 1) .. string.char(first + step * number) .. ('x'):rep(length - position)] = number
  end
  for _, number in pairs(keys) do numbers[#numbers + 1] = number end
  return table.concat(numbers, ' ')
end
for position = 1, length do
  if order(position, 0, 1) == order(position, 31, -1) then ignored[#ignored + 1] = position end
end
return ignored
"""
ORDER_OF_KEYS = """
local keys, numbers = {}, {}
for number = 1, 12 do keys[string.format('%02d', number):rep(ARGV[1] / 2)] = number end
for _, number in pairs(keys) do numbers[#numbers + 1] = number end
return numbers
"""
# After an empty piece, the parser asks for the next one before a function refers to the chunk's name.
COLLECT_WHILE_LOADING = """
local count, others = 0, {}
local function piece()
  count = count + 1
  if count ~= 2 then return '' end
  collectgarbage()
  for number = 1000, 1999 do others[number] = 'c' .. number end
  return 'x x'
end
return (select(2, load(piece, '=name\\0 is cut here')))
"""


@pytest.mark.parametrize("length", [31, 32, 128, 129, 136, 137, 1024])
def test_lua_hashes_every_byte_of_a_string(server: Server, length: int):
    assert server.call("EVAL", IGNORED_POSITIONS, 0, length) == []


@pytest.mark.parametrize(
    ("length", "order"),
    [
        (8, [4, 7, 12, 2, 11, 8, 6, 10, 9, 3, 5, 1]),
        (36, [1, 7, 8, 12, 2, 4, 6, 11, 9, 5, 10, 3]),
        (128, [5, 8, 6, 12, 3, 7, 9, 1, 4, 11, 10, 2]),
    ],
)
def test_keys_of_up_to_128_bytes_have_the_order_of_redis_7(server: Server, length: int, order: list[int]):
    assert server.call("EVAL", ORDER_OF_KEYS, 0, length) == order


def test_the_name_of_a_chunk_survives_a_collection_while_it_is_compiled(server: Server):
    assert server.call("EVAL", COLLECT_WHILE_LOADING, 0) == b"name:1: '=' expected near 'x'"


def test_each_server_hashes_subscriptions_with_another_seed(start_server: StartServer):
    patterns = [f"[x{number}]".encode() for number in range(40)]

    def delivery_order(server: Server) -> list[bytes]:
        with server.connect() as subscriber:
            for pattern in patterns:
                assert subscriber.call("PSUBSCRIBE", pattern)[:2] == [b"psubscribe", pattern]
            assert server.call("PUBLISH", "x", "message") == len(patterns)
            return [subscriber.read()[1] for _ in patterns]

    first, second = delivery_order(start_server()), delivery_order(start_server())
    assert sorted(first) == sorted(second) == sorted(patterns)
    assert first != second
