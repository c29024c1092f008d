"""What a write and a read over the HA API of a pair cost, beside the `/hustdb` requests that they consist of.

The CPU time of all servers is divided by the number of requests. A write consists of one write to each master, a
read of one read. `wrk` sends the requests to the master that leads. Each measurement is repeated; the median counts.
"""

import pathlib
import re
import statistics
import subprocess
import sys

from tests.harness import Http
from tests.harness.modules import argument_parser
from tests.harness.pair import Pair

KEY_COUNT = 2000
SCRIPT = """
local keys = {%s}
local at = 0
request = function()
  at = at %% #keys + 1
  return wrk.format("GET", "%s" .. keys[at] .. "%s")
end
"""


def keys() -> list[str]:
    """Keys that the first master leads: those in the first half of the table."""

    def bucket(key: str) -> int:
        found = 0
        for byte in key.encode():
            found = found * 31 + byte
        return found % 2**64 % 1024

    return [key for key in map("key:{}".format, range(3 * KEY_COUNT)) if bucket(key) < 512][:KEY_COUNT]


def seconds(nodes: list) -> float:
    """The CPU time that these servers have used."""
    return sum(node.cpu_seconds() for node in nodes)


def cost_us(nodes: list, port: int, before: str, after: str, options) -> float:
    """Microseconds of CPU time per request."""
    script = pathlib.Path(nodes[0].home / "requests.lua")
    script.write_text(SCRIPT % (",".join(f'"{key}"' for key in keys()), before, after))
    command = ["wrk", "-t1", f"-c{options.clients}", f"-d{options.seconds}s", "-s", script, f"http://127.0.0.1:{port}"]
    begun = seconds(nodes)
    said = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    taken = seconds(nodes) - begun
    if "Non-2xx" in said:
        sys.exit(said)
    return taken * 1e6 / int(re.search(r"(\d+) requests in", said)[1])


def main() -> None:
    options = argument_parser(__doc__)
    options.add_argument("--seconds", type=int, default=4)
    options.add_argument("--clients", type=int, default=32)
    options.add_argument("--rounds", type=int, default=3)
    options = options.parse_args()
    value = "x" * 100
    with Pair() as pair:
        first = pair.masters[0]
        client = Http(first.ha_port)
        for key in keys():
            assert client.request("GET", f"/put?key={key}&val={value}").status == 200
        for name, part_count, path, tail in [("write", 2, "put?key=", f"&val={value}"), ("read", 1, "get?key=", "")]:
            found = []
            for _ in range(options.rounds):
                part = cost_us([first], first.hustdb_port, f"/hustdb/{path}", tail, options)
                whole = cost_us(pair.nodes, first.ha_port, f"/{path}", tail, options)
                found.append((whole / (part_count * part), whole, part))
            ratio, whole, part = statistics.median_low(found)
            print(
                f"{name}: {whole:.1f} us over HA, {part:.1f} us over /hustdb: {ratio:.2f} times its parts", flush=True
            )


if __name__ == "__main__":
    main()
