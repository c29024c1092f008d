"""Measures the initial sync of a replica: Larder compared with Valkey, and Larder's peak memory.

One primary gets the keys. Each replica then follows it alone, and the time runs from REPLICAOF until the link is up.
Larder runs once without `maxmemory`, and once with it.
"""

import statistics
import time

from tests.harness import Server, wait_until
from tests.harness.modules import argument_parser
from tests.harness.primary import Primary

MIB = 1 << 20
KEYS_PER_SCRIPT = 50_000
SYNC_SECONDS_MAX = 3600
POLL_SECONDS = 0.01

# The values are pieces of random text, which the primary cannot compress.
FILL = """
local first, last, bytes, is_mixed = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4] == 'mixed'
local letters = {}
for at = 1, bytes + 4096 do letters[at] = string.char(math.random(33, 126)) end
local text = table.concat(letters)
for number = first, last do
  local key, start, kind = 'key:' .. number, number % 4096 + 1, is_mixed and number % 8 or 7
  local value = text:sub(start, start + bytes - 1)
  local one, two = value:sub(1, bytes / 2), value:sub(bytes / 2 + 1)
  if kind == 0 then redis.call('HSET', key, 'one', one, 'two', two)
  elseif kind == 1 then redis.call('RPUSH', key, one, two)
  elseif kind == 2 then redis.call('SADD', key, one, two)
  elseif kind == 3 then redis.call('ZADD', key, 1, one, 2, two)
  elseif kind == 4 then redis.call('SET', key, value, 'EX', 100000)
  else redis.call('SET', key, value) end
end
"""


def fill(primary: Server, key_count: int, value_bytes: int, kinds: str) -> None:
    with primary.connect() as connection:
        for first in range(0, key_count, KEYS_PER_SCRIPT):
            last = min(first + KEYS_PER_SCRIPT, key_count) - 1
            assert connection.call("EVAL", FILL, 0, first, last, value_bytes, kinds) is None


def timed_sync(replica: Server, primary: Server) -> tuple[float, int, int]:
    """Returns the seconds of the sync, the peak of `used_memory`, and the peak of the resident memory."""
    with replica:
        replica.start()
        begun = time.monotonic()
        assert replica.call("REPLICAOF", primary.host, primary.port) == b"OK"
        while (info := replica.info("replication"))["master_link_status"] != "up":
            assert not info.get("replicaof_error"), info["replicaof_error"]
            assert time.monotonic() - begun < SYNC_SECONDS_MAX
            time.sleep(POLL_SECONDS)
        seconds = time.monotonic() - begun
        assert replica.call("DBSIZE") == primary.call("DBSIZE")
        peaks = int(replica.info("memory")["used_memory_peak"]), replica.rss_bytes("VmHWM")
    wait_until(lambda: primary.info("persistence")["rdb_bgsave_in_progress"] == "0")
    return seconds, *peaks


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--server", default="valkey-server", help="the program of the primary and the other replica")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--kinds", choices=["strings", "mixed"], default="strings")
    parser.add_argument("--maxmemory-mib", type=int, help="by default, 64 bytes for each key and half of the values")
    parser.add_argument("--diskless", choices=["yes", "no"], default="yes", help="the primary's `repl-diskless-sync`")
    parser.add_argument("--runs", type=int, default=3)
    args = parser.parse_args()
    limit_mib = args.maxmemory_mib or max(8, args.keys * (64 + args.value_bytes // 2) // MIB)
    replicas = {
        "Valkey": lambda: Primary(program=args.server),
        "Valkey, diskless load": lambda: Primary("--repl-diskless-load on-empty-db", program=args.server),
        "Larder": lambda: Server("--maxmemory 0"),
        f"Larder, maxmemory {limit_mib} MiB": lambda: Server(f"--maxmemory {limit_mib}mb"),
    }
    with Primary("--repl-diskless-sync", args.diskless, program=args.server) as primary:
        primary.start()
        fill(primary, args.keys, args.value_bytes, args.kinds)
        print(f"{args.keys} keys ({args.kinds}) with {args.value_bytes} bytes each; median of {args.runs} runs\n")
        print("| replica | seconds | ratio | peak `used_memory`, MiB | peak resident, MiB |\n|---|---:|---:|---:|---:|")
        baseline = None
        for name, create in replicas.items():
            times, used, resident = zip(*(timed_sync(create(), primary) for _ in range(args.runs)), strict=True)
            seconds = statistics.median(times)
            baseline = baseline or seconds
            peaks = f"{max(used) / MIB:.0f} | {max(resident) / MIB:.0f}"
            print(f"| {name} | {seconds:.2f} | {seconds / baseline:.2f} | {peaks} |", flush=True)


if __name__ == "__main__":
    main()
