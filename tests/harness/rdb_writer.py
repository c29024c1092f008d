"""Writes RDB files and DUMP payloads of every published version since Redis 2.6.

It is written from the description of the format and is independent of `crates/rdb`, so the two check each other.

Sources: `rdb.h` and `rdb.c` of Redis and Valkey, `parser.c` of librdb, `rdb.cpp` of KeyDB, the Roaring format
specification.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

CRC64_JONES_REFLECTED = 0x95AC9329AC4BC9B5
END = b"\xff"
FAR_FUTURE_MS = 4_000_000_000_000
# One millisecond of 1970: whatever expires then is gone.
PAST_MS = 1
# What each release writes. Valkey 7.2 and 8 write 11, as Redis 7.2.
RELEASES = {
    6: "Redis 2.6",
    7: "Redis 3.2",
    8: "Redis 4.0",
    9: "Redis 5.0",
    10: "Redis 7.0",
    11: "Redis 7.2",
    12: "Redis 7.4",
    13: "Redis 8.6",
    14: "Redis 8.8",
    15: "Redis 8.10",
    17: "Redis 8.12",
    80: "Valkey 9.0",
    81: "Valkey 9.2",
}


def _crc_table() -> list[int]:
    table = []
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (CRC64_JONES_REFLECTED if crc & 1 else 0)
        table.append(crc)
    return table


CRC_TABLE = _crc_table()


def crc64(data: bytes) -> bytes:
    """The checksum that ends files and payloads."""
    crc = 0
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return struct.pack("<Q", crc)


def length(number: int) -> bytes:
    """A length, in as few bytes as there is a form for."""
    if number < 1 << 6:
        return bytes([number])
    if number < 1 << 14:
        return struct.pack(">H", 0x4000 | number)
    return b"\x80" + struct.pack(">I", number) if number < 1 << 32 else b"\x81" + struct.pack(">Q", number)


def string(data: bytes) -> bytes:
    """A string as it is, neither compressed nor as an integer."""
    return length(len(data)) + data


def counted(items: Iterable[bytes]) -> bytes:
    """A length and that many of something."""
    items = list(items)
    return length(len(items)) + b"".join(items)


def _backlen(size: int) -> bytes:
    # The limits are one less than the bits would hold, as in `lpEncodeBacklen`.
    count = 1 if size <= 127 else 2 if size < 16383 else 3 if size < 2097151 else 4
    groups = [size >> 7 * at & 0x7F for at in reversed(range(count))]
    return bytes([groups[0], *(group | 0x80 for group in groups[1:])])


def _listpack_element(item: bytes | int) -> bytes:
    if isinstance(item, int):
        data = bytes([item]) if 0 <= item < 128 else b"\xf4" + struct.pack("<q", item)
    elif len(item) < 64:
        data = bytes([0x80 | len(item)]) + item
    elif len(item) < 4096:
        data = struct.pack(">H", 0xE000 | len(item)) + item
    else:
        data = b"\xf0" + struct.pack("<I", len(item)) + item
    return data + _backlen(len(data))


def listpack(items: Iterable[bytes | int]) -> bytes:
    """A listpack, as a string."""
    elements = [_listpack_element(item) for item in items]
    body = b"".join(elements) + END
    return string(struct.pack("<IH", 6 + len(body), len(elements)) + body)


def ziplist(items: Iterable[bytes]) -> bytes:
    """A ziplist of short strings, as a string."""
    body, last, count = b"", 0, 0
    for item in items:
        entry = bytes([last, len(item)]) + item
        tail, last, count = len(body), len(entry), count + 1
        body += entry
    return string(struct.pack("<IIH", 11 + len(body), 10 + tail, count) + body + END)


def intset(numbers: list[int]) -> bytes:
    """A set of integers of 16 bits, as a string."""
    return string(struct.pack(f"<II{len(numbers)}h", 2, len(numbers), *sorted(numbers)))


def raw_id(ms: int, seq: int) -> bytes:
    """A stream's id where it is no length."""
    return struct.pack(">QQ", ms, seq)


def stream(form: int, stored_length: int = 2) -> bytes:
    """Entries 5-1 and 5-3 of a stream, and a deleted one between them. Group `g` has both pending, the second with `ada`.

    In the fifth form the first was released by its consumer, before that it is with `ada` as well.
    """
    entries: list[bytes | int] = [2, 1, 1, b"f", 0, 2, 0, 0, b"a", 4, 3, 0, 1, b"gone", 4, 0, 0, 2, 1, b"g", b"b", 6]
    released = [raw_id(5, 1)] if 5 <= form else []
    owned = [raw_id(5, 3)] if released else [raw_id(5, 1), raw_id(5, 3)]
    seen = struct.pack("<q", 1_700_000_000_000)
    out = counted([string(raw_id(5, 1)) + listpack(entries)]) + length(stored_length) + length(5) + length(3)
    if 2 <= form:
        out += length(5) + length(1) + length(5) + length(2) + length(3)
    pending = counted(entry_id + seen + length(1) for entry_id in (raw_id(5, 1), raw_id(5, 3)))
    consumer = string(b"ada") + seen + (seen if 3 <= form else b"") + counted(owned)
    group = string(b"g") + length(5) + length(3) + (length(3) if 2 <= form else b"") + pending + counted([consumer])
    out += counted([group + (counted(released) if 5 <= form else b"")])
    if 4 <= form:
        producer = string(b"pay") + counted([string(b"order-7") + length(5) + length(3)])
        out += length(100) + length(50) + counted([producer]) + length(1) + length(0)
    return out


def bitmap() -> bytes:
    """Bits 0, 9 and 65,536 to 65,543 of a string of 8,194 bytes: a container of bits and one of runs."""
    heads = struct.pack("<HHHH", 0, 1, 1, 7)
    blob = struct.pack("<QII", 1, 0, 1 << 16 | 12347) + bytes([0b10]) + heads
    blob += struct.pack("<HH", 0, 9) + struct.pack("<HHH", 1, 0, 7)
    return length(8194) + string(blob)


BITMAP = b"\x80\x40" + bytes(8190) + b"\xff\x00"


class Value(NamedTuple):
    """A value in one encoding, the versions that write it, and what commands answer once it is there."""

    name: str
    kind: int
    body: bytes
    versions: range
    command: tuple[str, ...]
    answer: object
    # Whether DUMP gives it: some stand in files only, some in payloads only.
    is_in_payloads: bool = True
    is_in_files: bool = True


ENTRIES = [[b"5-1", [b"f", b"a"]], [b"5-3", [b"g", b"b"]]]
PAIRS = [b"age", b"42", b"name", b"ada"]
HASH = ("HGETALL",)
FIELDS = (b"age", b"name")
MIN_MS = struct.pack("<q", FAR_FUTURE_MS)


def _values() -> Iterator[Value]:
    words, scores = [b"apple", b"pear"], ("ZRANGE", "0", "-1", "WITHSCORES")
    scored, members, items = [b"a", b"1", b"b", b"2.5"], ("SMEMBERS",), ("LRANGE", "0", "-1")
    ever = range(6, 82)
    yield Value("string", 0, string(b"text"), ever, ("GET",), b"text")
    yield Value("string-int", 0, b"\xc1\xe8\x03", ever, ("GET",), b"1000")
    yield Value("string-lzf", 0, b"\xc3\x04\x08\x00a\xa0\x00", ever, ("GET",), b"a" * 8)
    yield Value("list", 1, counted(map(string, words)), range(6, 7), items, words)
    yield Value("list-ziplist", 10, ziplist(words), range(6, 7), items, words)
    yield Value("list-quicklist", 14, counted([ziplist(words), ziplist(words)]), range(7, 10), items, words * 2)
    packed = [length(2) + listpack(words), length(1) + string(b"plain")]
    yield Value("list-quicklist-2", 18, counted(packed), range(10, 82), items, [*words, b"plain"])
    yield Value("set", 2, counted(map(string, words)), ever, members, words)
    yield Value("set-intset", 11, intset([3, -7]), ever, members, [b"-7", b"3"])
    yield Value("set-listpack", 20, listpack(words), range(11, 82), members, words)
    yield Value(
        "zset-text", 3, counted([string(b"a") + b"\x011", string(b"b") + b"\x032.5"]), range(6, 8), scores, scored
    )
    binary = [string(b"a") + struct.pack("<d", 1), string(b"b") + struct.pack("<d", 2.5)]
    yield Value("zset", 5, counted(binary), range(8, 82), scores, scored)
    yield Value("zset-ziplist", 12, ziplist(scored), range(6, 10), scores, scored)
    yield Value("zset-listpack", 17, listpack([b"a", 1, b"b", b"2.5"]), range(10, 82), scores, scored)
    yield Value("hash", 4, length(2) + b"".join(map(string, PAIRS)), ever, HASH, PAIRS)
    zipmap = b"\x02\x03age\x02\x0042\x04name\x03\x00ada\xff"
    yield Value("hash-zipmap", 9, string(zipmap), range(6, 7), HASH, PAIRS)
    yield Value("hash-ziplist", 13, ziplist(PAIRS), range(6, 10), HASH, PAIRS)
    yield Value("hash-listpack", 16, listpack([b"age", 42, b"name", b"ada"]), range(10, 82), HASH, PAIRS)
    ends = ("HPEXPIRETIME", "FIELDS", "2", "age", "name")
    expiring = [string(b"age") + string(b"42") + MIN_MS, string(b"name") + string(b"ada") + struct.pack("<q", -1)]
    yield Value("hash-2", 22, counted(expiring), range(80, 82), ends, [FAR_FUTURE_MS, -1])
    metadata = MIN_MS + counted(
        [length(1) + string(b"age") + string(b"42"), length(0) + string(b"name") + string(b"ada")]
    )
    yield Value("hash-metadata", 24, metadata, range(12, 18), ends, [FAR_FUTURE_MS, -1])
    triples = MIN_MS + listpack([b"age", 42, FAR_FUTURE_MS, b"name", b"ada", 0])
    yield Value("hash-listpack-ex", 25, triples, range(12, 18), ends, [FAR_FUTURE_MS, -1])
    candidate = [length(FAR_FUTURE_MS) + string(b"age") + string(b"42"), length(0) + string(b"name") + string(b"ada")]
    yield Value("hash-metadata-rc", 22, counted(candidate), range(12, 13), ends, [FAR_FUTURE_MS, -1])
    yield Value("hash-listpack-ex-rc", 23, triples[len(MIN_MS) :], range(12, 13), ends, [FAR_FUTURE_MS, -1])
    for form, kind, versions in (
        (1, 15, range(9, 10)),
        (2, 19, range(10, 11)),
        (3, 21, range(11, 82)),
        (4, 26, range(13, 14)),
        (5, 27, range(14, 18)),
    ):
        yield Value(f"stream-{form}", kind, stream(form), versions, ("XRANGE", "-", "+"), ENTRIES)
    own_packed = length(0) + listpack(FIELDS)
    own_listed = length(1) + counted(map(string, FIELDS))
    packed_values, listed_values = listpack([7, 42, b"ada"]), string(b"42") + string(b"ada")
    templated = range(15, 18)
    yield Value("template-lp", 29, own_packed + packed_values, templated, HASH, PAIRS, is_in_files=False)
    yield Value("template-lp-listed", 29, own_listed + packed_values, templated, HASH, PAIRS, is_in_files=False)
    yield Value("template-array", 31, own_packed + listed_values, templated, HASH, PAIRS, is_in_files=False)
    yield Value("template-array-listed", 31, own_listed + listed_values, templated, HASH, PAIRS, is_in_files=False)
    yield Value("template-lp-ref", 30, packed_values, templated, HASH, PAIRS, is_in_payloads=False)
    yield Value("template-array-ref", 32, length(7) + listed_values, templated, HASH, PAIRS, is_in_payloads=False)
    last = range(17, 18)
    yield Value("bitmap", 33, bitmap(), last, ("GET",), BITMAP)
    yield Value("set-listpack-ex", 34, MIN_MS + listpack([b"apple", 0, b"pear", 0]), last, members, words)
    yield Value(
        "set-metadata", 35, MIN_MS + counted([length(0) + string(word) for word in words]), last, members, words
    )


VALUES = list(_values())


class Foreign(NamedTuple):
    """A value of a type that Larder lacks, the versions that have it, and how the summary names it."""

    name: str
    kind: int
    body: bytes
    versions: range
    told: str


FOREIGN = [
    Foreign(
        "array",
        28,
        length(3) + length(1) + length(9) + length(0) + length(0) + string(b"text")
        + length(1) + length(1) + struct.pack("<q", 7) + length(900) + length(2) + struct.pack("<d", 0.5),
        range(14, 18),
        "an array of Redis 8.8",
    ),
    Foreign("limiter", 36, length(FAR_FUTURE_MS), range(17, 18), "a rate limiter of Redis 8.12"),
    Foreign(
        "paths",
        23,
        counted([string(b"/a") + length(1) + string(b"f") + string(b"v"), string(b"/b") + length(0)]),
        range(81, 82),
        "a path hash of Valkey 9.2",
    ),
]  # fmt: skip


def payload(kind: int, body: bytes, version: int) -> bytes:
    """What DUMP gives."""
    covered = bytes([kind]) + body + struct.pack("<H", version)
    return covered + crc64(covered)


def key(name: str, kind: int, body: bytes) -> bytes:
    """A key in a file."""
    return bytes([kind]) + string(name.encode()) + body


def note(name: str, text: str) -> bytes:
    """A field beside keys."""
    return b"\xfa" + string(name.encode()) + string(text.encode())


def file(version: int, parts: Iterable[bytes]) -> bytes:
    """A whole file."""
    magic = b"VALKEY%03d" if 80 <= version else b"REDIS%04d"
    covered = magic % version + b"".join(parts) + END
    return covered + crc64(covered)


def beside_keys(version: int) -> Iterator[bytes]:
    """What servers of this version write before the first key."""
    if 7 <= version:
        yield note("valkey-ver" if 80 <= version else "redis-ver", RELEASES[version].split()[1] + ".0")
        yield note("ctime", "1700000000")
    if 10 <= version:
        yield b"\xf5" + string(b"#!lua name=shelf\nredis.register_function('one', function() return 1 end)")
    if version in templates():
        yield b"\xf2" + length(7) + counted(map(string, FIELDS))
    if 80 <= version:
        yield b"\xf3" + string(b"j" * 40) + counted([length(0) + length(5)])
    yield b"\xfe\x00"
    if 7 <= version:
        yield b"\xfb" + length(40) + length(1)
    if 12 <= version:
        yield b"\xf4" + length(5) + length(1) + length(0)


def templates() -> range:
    """The versions with templates of hashes."""
    return range(15, 18)


def before_key(version: int) -> bytes:
    """Returns the optional metadata that precedes a key."""
    said = b"\xfc" + struct.pack("<q", FAR_FUTURE_MS)
    if 9 <= version:
        said += b"\xf8" + length(30)
    if 13 <= version < 80:
        # Class "meta", which may be ignored: letters of six bits each, five bits of version, three of flags.
        spec = (38 << 18 | 30 << 12 | 45 << 6 | 26) << 8 | 1 << 3 | 1
        said += (
            b"\xf3" + length(1) + struct.pack("<I", spec) + length(2) + length(7) + length(5) + string(b"x") + length(0)
        )
    return said + (b"\xf1" if version == 17 else b"")
