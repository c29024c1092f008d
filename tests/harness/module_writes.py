"""Random writes to JSON documents and Bloom filters, many of which Redis, Valkey and Larder understand differently."""

import random
import re
from collections.abc import Callable

NUMBER_TEXTS = """0 1 -1 2 7 300 70000 0.5 1.5 19.99 0.1 200.25 1.10 1e2 -0 -0.0 3.0 1e-7 0.10000000149011612 0.30000000000000004
9007199254740991 9007199254740993 9223372036854775807 18446744073709551615 18446744073709551616 123456.789"""
NUMBERS = NUMBER_TEXTS.split()
SCALARS = ['"x"', '"y"', '""', r'"\u00e9\n\/"', "true", "false", "null"]
RARE_SELECTORS = """[-1] [-5] [9] ["a"] ['b'] .[0] .0 .* [*] ..a ..* [0,0] [0,1] [1:] [-2:9:2] ["a","s"] [?(@.s!="x")] [?(@>1)]
[?(@.a==@.b)] [?(@.a[*]==1)] [?(@<=true)] [?(@.s)] ["\\u0061"]"""
SELECTORS = [".a", ".b", ".s", "[0]", "[1]"] * 4 + RARE_SELECTORS.split()
# `$j` and `$m` are keys of documents, and `$b` that of a filter. valkey-json 1.0.2 can crash if JSON.MSET names a key twice.
JSON_COMMANDS = """
JSON.SET $j $path $json; JSON.SET $j $path $json; JSON.SET $j $path $json NX; JSON.SET $j $path $json XX
JSON.SET $j $path $floats FPHA $type; JSON.MSET $j $path $json $m $ $json; JSON.MERGE $j $path $json
JSON.DEL $j $path; JSON.FORGET $j $path; JSON.CLEAR $j $path; JSON.CLEAR $j; JSON.TOGGLE $j $path
JSON.NUMINCRBY $j $path $index; JSON.NUMINCRBY $j $path $number; JSON.NUMMULTBY $j $path $number
JSON.NUMPOWBY $j $path 2; JSON.STRAPPEND $j $path "z"; JSON.STRAPPEND $j "z"; JSON.ARRAPPEND $j $path $json $number
JSON.ARRAPPEND $j $path $index; JSON.ARRINSERT $j $path $index $json; JSON.ARRPOP $j $path $index; JSON.ARRPOP $j $path
JSON.ARRPOP $j; JSON.ARRTRIM $j $path $index $index
""".strip()
BLOOM_COMMANDS = """
BF.ADD $b $number; BF.MADD $b $number $number $number; BF.RESERVE $b 0.05 3; BF.RESERVE $b 0.5 4 EXPANSION 3
BF.RESERVE $b 0.1 2 NONSCALING; BF.INSERT $b CAP 2 ITEMS $number $number
BF.INSERT $b CAPACITY 2 ERROR 0.1 EXPANSION 2 ITEMS $number $number $number
""".strip()
GENERIC_COMMANDS = (
    "RENAME $j $j; COPY $j $j DB 1 REPLACE; MOVE $j 2; PEXPIREAT $j 4102444800000; DEL $j; DEL $b; RENAME $b $b"
)


class ModuleWrites:
    """Makes such commands. A server refuses many of them."""

    def __init__(self, pick: random.Random) -> None:
        self._pick = pick

    def value(self, depth: int = 2) -> str:
        """Returns the text of a value with up to `depth` levels."""
        pick = self._pick
        match pick.randrange(7 if depth else 3):
            case 0:
                return pick.choice(NUMBERS)
            case 1:
                return pick.choice(NUMBERS[:11])
            case 2:
                return pick.choice(SCALARS)
            case 3:
                return self._floats()
            case 4:
                return f"[{','.join(self.value(depth - 1) for _ in range(pick.randrange(4)))}]"
            case _:
                names = pick.choices("abs", k=pick.randrange(4))
                return "{" + ",".join(f'"{name}":{self.value(depth - 1)}' for name in names) + "}"

    def _floats(self) -> str:
        numbers = self._pick.choice([NUMBERS[:7], NUMBERS[7:12], ["0.5", "1.5", "3.0"], NUMBERS])
        return f"[{','.join(self._pick.choices(numbers, k=self._pick.randrange(4)))}]"

    def _path(self) -> str:
        selectors = "".join(self._pick.choices(SELECTORS, k=self._pick.choice([0, 1, 1, 1, 1, 2, 2])))
        return self._pick.choice([f"${selectors}", f"${selectors}", selectors or ".", selectors.lstrip(".") or "."])

    def command(self, templates: str, number: int, key_count: int) -> list[str]:
        """Returns one of the commands in `templates`. Its keys have one of `key_count` numbers from `number` on."""
        pick = self._pick
        makers: dict[str, Callable[[], str]] = {
            "j": lambda: f"j:{number + pick.randrange(key_count)}",
            "m": lambda: f"m:{number + pick.randrange(key_count)}",
            "": lambda: "$",
            "b": lambda: f"b:{number + pick.randrange(key_count)}",
            "path": self._path,
            "json": self.value,
            "floats": self._floats,
            "number": lambda: pick.choice(NUMBERS),
            "index": lambda: str(pick.randrange(-5, 6)),
            "type": lambda: pick.choice(["FP16", "BF16", "FP32", "FP64"]),
        }
        words = pick.choice(re.split(r"; |\n", templates)).split()
        return [makers[word[1:]]() if word.startswith("$") else word for word in words]

    def case(self, number: int) -> list[list[str]]:
        """Returns a few commands on keys of their own, so that no later command hides a wrong result."""
        pick = self._pick
        if pick.random() < 0.05:
            return [self.command(BLOOM_COMMANDS, number, 1) for _ in range(3)]
        # A plain document, which a replica does not fetch.
        plain = pick.choice(['{"a":[1,2,3],"b":{"a":4,"s":"x"},"s":true}', '[{"s":"x"},[0.5,1.5],7]', '{"a":1}', "[2]"])
        first = ["JSON.SET", f"j:{number}", "$", pick.choice([plain, self.value(3)])]
        return [first, *(self.command(JSON_COMMANDS, number, 1) for _ in range(3))]

    def mixed(self) -> list[str]:
        """Returns a command on one of a few keys."""
        templates = [JSON_COMMANDS, "JSON.SET $j . $json", BLOOM_COMMANDS, GENERIC_COMMANDS]
        return self.command(self._pick.choices(templates, [12, 3, 2, 2])[0], 0, 8)
