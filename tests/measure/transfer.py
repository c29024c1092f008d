"""Measures import, export and backup.

python -m tests.measure.transfer import 1000000    keys per second of `larder import`
python -m tests.measure.transfer export 1000000    keys per second of `larder export`
python -m tests.measure.transfer backup 4          p99.9 of other clients during a backup of 4 GiB
"""

import argparse
import random
import subprocess
import time

from tests.harness import LARDER, RedisServer, Server
from tests.harness.programs import run_program
from tests.measure.tail_latency import tail_ms

KEYS_PER_PIPELINE = 1000


def measure_import(count: int) -> None:
    with RedisServer("--appendonly no") as redis:
        redis.start()
        client = redis.connect()
        for start in range(0, count, KEYS_PER_PIPELINE):
            numbers = range(start, start + KEYS_PER_PIPELINE)
            client.pipeline([("SET", f"key:{number:012}", f"value:{number:026}") for number in numbers])
        assert client.call("SAVE") == b"OK"
        begun = time.monotonic()
        done = run_program(LARDER, "import", redis.dir / "dump.rdb", "--data-dir", redis.home / "imported")
        seconds = time.monotonic() - begun
        print(f"{done.stdout}{done.stderr}{count} keys in {seconds:.2f} s, {count / seconds:,.0f} keys/s")


def measure_export(count: int) -> None:
    with Server() as server:
        server.start()
        client = server.connect()
        for start in range(0, count, KEYS_PER_PIPELINE):
            client.pipeline([("SET", f"key:{start + number}", "v" * 64) for number in range(KEYS_PER_PIPELINE)])
        begun = time.monotonic()
        run_program(LARDER, "export", server.home / "many.rdb", "--port", server.port)
        print(f"{count / (time.monotonic() - begun):,.0f} keys/s")


def measure_backup(gib: int) -> None:
    with Server("--maxmemory 2gb") as server:
        server.start()
        client = server.connect()
        client.socket.settimeout(None)
        for start in range(0, gib << 10, 64):
            client.pipeline([("SET", f"large:{start + number}", random.randbytes(1 << 20)) for number in range(64)])
        client.call("SAVE")
        idle = [tail_ms(server.port) for _ in range(3)]
        begun, busy = time.monotonic(), []
        with subprocess.Popen([LARDER, "backup", server.home / "backup", "--port", str(server.port)]) as backup:
            while backup.poll() is None:
                busy.append(tail_ms(server.port))
        assert backup.returncode == 0 and busy, "the backup failed"
        without, during = (", ".join(f"{ms:.3f}" for ms in runs) for runs in (idle, busy))
        print(f"{time.monotonic() - begun:.0f} s; p99.9 {without} ms before, {during} ms during the backup")


def main() -> None:
    measurements = {"import": measure_import, "export": measure_export, "backup": measure_backup}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=measurements)
    parser.add_argument("size", type=int, help="number of keys, or GiB for a backup")
    options = parser.parse_args()
    measurements[options.what](options.size)


if __name__ == "__main__":
    main()
