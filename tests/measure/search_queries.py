"""Compares the CPU time of searches with tantivy and faiss, on the descriptions of Debian's packages.

It needs `pip install tantivy faiss-cpu numpy onnxruntime huggingface_hub 'tokenizers>=1'`, and the lists of `apt-get update`.
The vectors are those of all-MiniLM-L6-v2. Larder's time includes the protocol, and that of the libraries their Python bindings.
"""

import importlib
import itertools
import random
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.harness import Server
from tests.harness.modules import argument_parser
from tests.measure.search_indexes import Command, send

MODEL, DIMENSION_COUNT = "Xenova/all-MiniLM-L6-v2", 384
QUERY_COUNT, ROUND_COUNT, NEAREST_COUNT = 500, 4, 10
EXACT_QUERY_COUNT = 50
# The filter keeps one of these groups.
GROUP_COUNT = 20
RECALL_MIN = 0.98
STOPWORDS = "a is the an and are as at be but by for if in into it no not of on or such that their then there these they this to was will with"


def library(name: str) -> Any:
    """The tests' environment lacks these libraries, so the type checker must not look for them."""
    return importlib.import_module(name)


def descriptions(count: int) -> list[str]:
    listing = subprocess.run(["apt-cache", "dumpavail"], check=True, capture_output=True, text=True).stdout
    pairs = re.findall(r"^Package: (.*)\n(?:.+\n)*?Description: (.*)", listing, re.MULTILINE)
    texts = sorted({re.sub(r"[^a-z0-9]+", " ", " ".join(pair).lower()).strip() for pair in pairs})
    return random.Random(1).sample(texts, count)


def embeddings(texts: list[str], cache: Path) -> Any:
    """Returns unit vectors."""
    numpy = library("numpy")
    if not cache.exists() or len(numpy.load(cache)) != len(texts):
        tokenizer = library("tokenizers").Tokenizer.from_pretrained(MODEL).compile()
        weights = library("huggingface_hub").hf_hub_download(MODEL, "onnx/model.onnx")
        model = library("onnxruntime").InferenceSession(weights)
        tokens = [tokenizer.encode(text, padding=None).ids for text in texts]
        vectors = numpy.zeros((len(texts), DIMENSION_COUNT), "<f4")
        for length in set(map(len, tokens)):
            rows = [row for row, ids in enumerate(tokens) if len(ids) == length]
            for batch in (rows[start : start + 64] for start in range(0, len(rows), 64)):
                ids = numpy.array([tokens[row] for row in batch], numpy.int64)
                inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": ids * 0}
                vectors[batch] = model.run(None, inputs)[0].mean(axis=1)
        numpy.save(cache, unit(vectors))
    return numpy.load(cache)


def unit(vectors: Any) -> Any:
    return (vectors / library("numpy").linalg.norm(vectors, axis=1, keepdims=True)).astype("<f4")


def compare(server: Server, commands: list[Command], peer: Callable[[int], object]) -> str:
    """Alternates between the commands and the peer's query with the same number."""
    ours = theirs = 0.0
    for _ in range(ROUND_COUNT):
        ours += send(server, commands)
        before = time.process_time()
        for number in range(len(commands)):
            peer(number)
        theirs += time.process_time() - before
    scale = 1e6 / ROUND_COUNT / len(commands)
    return f"{ours * scale:.0f} µs | {theirs * scale:.0f} µs | {ours / theirs:.2f}"


def compare_text(server: Server, texts: list[str], questions: list[str]) -> None:
    tantivy = library("tantivy")
    builder = tantivy.SchemaBuilder()
    builder.add_text_field("text", tokenizer_name="en_stem")
    index = tantivy.Index(builder.build())
    writer = index.writer(num_threads=1)
    for text in texts:
        writer.add_document(tantivy.Document(text=text))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    searcher, rng, pairs = index.searcher(), random.Random(2), []
    for words in map(str.split, questions):
        neighbours = [pair for pair in itertools.pairwise(words) if not set(pair) & set(STOPWORDS.split())]
        pairs += rng.sample(neighbours, min(1, len(neighbours)))
    forms = {
        "one word": ("{0}", "{0}"),
        "both of two words": ("{0} {1}", "+{0} +{1}"),
        "either of two words": ("{0} | {1}", "{0} {1}"),
        "a phrase": ('"{0} {1}"', '"{0} {1}"'),
    }
    for name, (ours, theirs) in forms.items():
        commands: list[Command] = [("FT.SEARCH", "idx", ours.format(*pair), "NOCONTENT") for pair in pairs]

        def peer(number: int, form: str = theirs) -> object:
            return searcher.search(index.parse_query(form.format(*pairs[number]), ["text"]), 10, count=True)

        print(f"| {name} | {compare(server, commands, peer)} |")


def recall(found: Sequence[Sequence[int]], exact: Any) -> float:
    shared = sum(len(set(ours) & set(truth)) for ours, truth in zip(found, exact, strict=True))
    return shared / len(found) / NEAREST_COUNT


def nearest_commands(condition: str, questions: Any, options: str = "") -> list[Command]:
    query = f"({condition})=>[KNN {NEAREST_COUNT} @vector $q {options}]"
    return [
        ("FT.SEARCH", "idx", query, "NOCONTENT", "PARAMS", 2, "q", one.tobytes(), "DIALECT", 2) for one in questions
    ]


def compare_vectors(server: Server, vectors: Any, questions: Any) -> None:
    numpy, faiss = library("numpy"), library("faiss")
    graph, flat = faiss.IndexHNSWFlat(DIMENSION_COUNT, 16), faiss.IndexFlatL2(DIMENSION_COUNT)
    graph.hnsw.efConstruction = 200
    graph.add(vectors)
    flat.add(vectors)
    faiss.omp_set_num_threads(1)
    bits = numpy.packbits(numpy.arange(len(vectors)) % GROUP_COUNT == 0, bitorder="little")
    for condition, selector in (("*", None), ("@group:{0}", faiss.IDSelectorBitmap(bits))):
        exact = flat.search(questions, NEAREST_COUNT, params=faiss.SearchParameters(sel=selector))[1]
        for width in (16, 24, 32, 48, 64, 96, 128, 192, 256, 384, 512, 768, 1024):
            settings = faiss.SearchParametersHNSW(efSearch=width, sel=selector)
            peer_recall = recall(graph.search(questions, NEAREST_COUNT, params=settings)[1], exact)
            if peer_recall >= RECALL_MIN:
                break
        commands = nearest_commands(condition, questions)
        with server.connect() as client:
            own_recall = recall([list(map(int, client.call(*command)[1:])) for command in commands], exact)

        def peer(number: int, settings: object = settings) -> object:
            return graph.search(questions[number : number + 1], NEAREST_COUNT, params=settings)

        recalls = f"recall {own_recall:.3f}; faiss {peer_recall:.3f} with efSearch {width}"
        print(f"| nearest in {condition} | {compare(server, commands, peer)} | {recalls}")
    scans = nearest_commands("*", questions[:EXACT_QUERY_COUNT], "HYBRID_POLICY ADHOC_BF")
    print(f"| exact | {compare(server, scans, lambda n: flat.search(questions[n : n + 1], NEAREST_COUNT))} |")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--documents", type=int, default=60_000)
    parser.add_argument(
        "--copies", type=int, default=1, help="of each document; the vectors of the copies are perturbed"
    )
    parser.add_argument("--partitions", type=int, default=64)
    parser.add_argument("--cache", type=Path, default=Path("target/embeddings.npy"))
    options = parser.parse_args()
    numpy, texts = library("numpy"), descriptions(QUERY_COUNT + options.documents)
    vectors = embeddings(texts, options.cache)
    documents, originals = texts[QUERY_COUNT:] * options.copies, vectors[QUERY_COUNT:]
    noise = numpy.random.default_rng(1)
    copies = [unit(originals + noise.normal(0, 0.02, originals.shape)) for _ in range(options.copies - 1)]
    stored = numpy.concatenate([originals, *copies])
    with Server(f"--partitions {options.partitions}") as server:
        server.start()
        space = ("TYPE", "FLOAT32", "DIM", DIMENSION_COUNT, "DISTANCE_METRIC", "COSINE")
        send(
            server,
            [("FT.CREATE", "idx", "SCHEMA", "text", "TEXT", "group", "TAG", "vector", "VECTOR", "HNSW", 6, *space)],
        )
        rows = enumerate(zip(documents, stored, strict=True))
        send(server, (("HSET", n, "text", t, "group", n % GROUP_COUNT, "vector", v.tobytes()) for n, (t, v) in rows))
        print("| query | Larder | peer | ratio |")
        compare_text(server, documents, texts[:QUERY_COUNT])
        compare_vectors(server, stored, vectors[:QUERY_COUNT])


if __name__ == "__main__":
    main()
