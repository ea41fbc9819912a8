"""Text search, hybrid search and deletes by filter, against plain implementations."""

import contextlib
import json
import math
import random
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import holdfast
from holdfast._vectors import dataset, maintenance
from holdfast._vectors.manifests import manifest_path
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds
from tests.support.s3.clients import WAIT_S
from tests.support.vectors.datasets import DIRECTORY, distances, download, files, keys_of

WORDS = [f"w{number}" for number in range(30)]


@pytest.fixture
def connect(served, volume):
    """Opens the index through a new client, which has its own caches."""
    with contextlib.ExitStack() as clients:

        def open_index(name=volume.name, key=served.key, **settings):
            cluster = holdfast.connect(
                served.address, tenant=served.tenant, key=key, timeouts=PATIENT
            )
            clients.enter_context(cluster)
            return cluster.vector_index(name, "books", create=bool(settings), **settings)

        yield open_index


def put(index, **texts):
    index.put(list(texts), [[1, 0]] * len(texts), [{"text": text} for text in texts.values()])


def bm25(metadata, name, query):
    """Returns the scores of the vectors whose text under `name` has a word of the query."""
    texts = {key: it[name].split() for key, it in metadata.items() if name in it}
    scores = {}
    for word in query.split():
        having = {key: words for key, words in texts.items() if word in words}
        rarity = math.log(1 + (len(texts) - len(having) + 0.5) / (len(having) + 0.5))
        for key, words in having.items():
            count, length = (
                words.count(word),
                len(words) * len(texts) / sum(map(len, texts.values())),
            )
            weight = count * 2.2 / (count + 1.2 * (0.25 + 0.75 * length))
            scores[key] = scores.get(key, 0) + rarity * weight
    return scores


def random_metadata(choose):
    lengths = {"text": choose.randint(0, 20), "title": choose.randint(0, 3)}
    texts = {name: " ".join(choose.choices(WORDS, k=n)) for name, n in lengths.items() if n}
    return {"n": choose.randrange(10), **texts}


def test_scores_are_those_of_bm25_and_rank_fusion(connect):
    print("seed", seed := draw_seed())
    choose, matrix = random.Random(seed), np.random.default_rng(seed).normal(size=(90, 2))
    index = connect(dimension=2, text_search={"text": None, "title": None})
    keys = list(map(str, range(90)))
    metadata = {key: random_metadata(choose) for key in keys}
    index.put(keys[:60], matrix[:60], [metadata[key] for key in keys[:60]])
    index.optimize()
    index.put(keys[60:], matrix[60:], [metadata[key] for key in keys[60:]])  # Not yet indexed.
    for texts in ({"text": "w1 w2 w3"}, {"text": "w4 w5", "title": "w6 w7 w8"}):
        each = {name: bm25(metadata, name, query) for name, query in texts.items()}
        for least in (0, 6):
            options = {"text": texts, "filter": {"n": {"$gte": least}} if least else None}
            kept = [key for key in keys if metadata[key]["n"] >= least]
            sums = [sum(scores.get(key, 0) for scores in each.values()) for key in kept]
            found = index.query(top_k=5, **options)
            best = sorted(filter(None, sums), reverse=True)[:5]
            assert [it.score for it in found] == pytest.approx(best, rel=1e-4)
            for it in found:
                expected = {name: each[name][it.key] for name in each if it.key in each[name]}
                assert it.key in kept and it.text_scores == pytest.approx(expected, rel=1e-4)

            exact = dict(zip(keys, distances(matrix, [1, 1], "cosine"), strict=True))
            fused = dict.fromkeys(kept, 0)
            for ranking in (keys_of(index.query(top_k=90, **options)), sorted(kept, key=exact.get)):
                for rank, key in enumerate(ranking, 1):
                    fused[key] += 1 / (60 + rank)
            found = index.query([1, 1], 5, **options)
            assert [it.score for it in found] == pytest.approx(sorted(fused.values())[::-1][:5])
            for it in found:
                assert (it.score, it.distance) == pytest.approx(
                    (fused[it.key], exact[it.key]), abs=1e-6
                )


def test_random_calls_find_exactly_the_current_texts(connect, monkeypatch):
    monkeypatch.setattr(maintenance, "_UNINDEXED_ROWS_MAX", 16)
    print("seed", seed := draw_seed())
    choose, numbers = random.Random(seed), np.random.default_rng(seed)
    clients, model = [connect(dimension=3, text_search={"text": None}), connect()], {}
    for _ in range(rounds(10, 80)):
        writer, reader = choose.choices(clients, k=2)
        keys = [f"k{number}" for number in choose.sample(range(100), choose.randint(1, 40))]
        least, word = choose.randrange(10), choose.choice(WORDS)
        if (draw := choose.random()) < 0.55:
            model |= {key: random_metadata(choose) for key in keys}
            writer.put(keys, numbers.normal(size=(len(keys), 3)), [model[key] for key in keys])
        elif draw < 0.7:
            kept = {key: it for key, it in model.items() if it["n"] < least}
            assert writer.delete_matching({"n": {"$gte": least}}) == len(model) - len(kept)
            model = kept
        elif draw < 0.8:
            writer.remove_text_search(["text"])
            reader.add_text_search({"text": None})
        else:
            writer.optimize()
        assert keys_of(reader.list()) == sorted(model)
        found = reader.query(top_k=100, text=word)
        assert sorted(keys_of(found)) == sorted(bm25(model, "text", word))
        assert [it.metadata for it in found] == [model[it.key] for it in found]


def test_languages_and_odd_texts(connect):
    odd = '\'a.b` "é"\0'
    index = connect(dimension=2, text_search={"text": "en", odd: None})
    assert index.query(text="anything") == []
    texts = {"run": "The dogs were running", "zh": "我爱北京天安门", "list": ["Café", 7, "E1234"]}
    texts |= {"number": 7, "empty": "", "not": "to be OR NOT to be"}
    index.put(list(texts), [[1, 0]] * 6, [{"text": text, odd: text} for text in texts.values()])
    for _ in ("read whole", "indexed"):
        for query, expected in (
            ({"text": "dog RUNS"}, ["run"]),
            ({odd: "dog runs"}, []),
            ({odd: "DOGS"}, ["run"]),
            ("北京", ["zh"]),
            ("cafe", ["list"]),
            ("e1234", ["list"]),
            ('"running dogs"', ["run"]),
            ("NOT", ["not"]),
            ("'); -dogs* \0 -- \\", ["run"]),
            *((nothing, []) for nothing in ("", " ", '"', "*", "😀", "7", "x" * 1024)),
        ):
            assert keys_of(index.query(text=query)) == expected, query
        index.optimize()
    assert len(index.query([1, 0], text="")) == 6
    assert index.query([1, 0], text="dogs", filter={"absent": 1}) == []


def test_case_and_unicode_forms_do_not_matter(connect):
    index = connect(dimension=2, text_search={"text": "fr"})
    queries = {"se\u0301curite\u0301": "SÉCURITÉ", "İstanbul": "istanbul", "Ελλάδα": "ΕΛΛΑΔΑ"}
    queries |= {"ΟΔΟΣ": "οδος", "ｶﾀｶﾅ": "カタカナ", "Acme™": "acme", "ฉันทำงานที่บ้าน": "ทำงาน"}
    queries |= {"достопримечательности": "Достопримечательности"}
    put(index, **{text: text for text in queries})
    for _ in ("read whole", "indexed"):
        for text, query in queries.items():
            assert keys_of(index.query(text=query)) == keys_of(index.query(text=text)) == [text]
        index.optimize()


def test_warm_clients_see_a_pending_key_and_search_the_others(connect, volume, library):
    put(connect(dimension=2, text_search={"text": None}), old="word")
    key = library.keys.create(actions=["read", "list"])
    reader, other = connect(key=key.token), connect(key=key.token)
    path = DIRECTORY + "index.json"
    settings, languages = json.loads(volume.get(path)), {"text": None, "title": None}
    volume.put(path, json.dumps(settings | {"text_search": languages}).encode())
    volume.snapshot("building")
    assert reader.info().text_search == languages
    building = connect(f"{volume.name}@building")
    assert keys_of(building.query(text="word")) == ["old"]
    assert building.query([1, 0], text="word")[0].text_scores.keys() == {"text"}
    with pytest.raises(holdfast.FailedPrecondition, match="still being built"):
        building.query(text={"title": "word"})
    volume.put(path, json.dumps(settings | {"text_search": {}}).encode())
    assert other.searchable_keys() == []


def test_text_search_that_exceeds_the_quota_is_not_added(connect, volume):
    index = connect(dimension=2, non_filterable=["text"])
    put(index, old=random.Random(0).randbytes(15_000).hex(" ", 4))
    settings = volume.get(DIRECTORY + "index.json")
    volume.update(quota_bytes=sum(it.size for it in volume.list(recursive=True)) + 1000)
    with pytest.raises(holdfast.QuotaExceeded):
        index.add_text_search({"text": None})
    assert index.info().text_search == {}
    assert volume.get(DIRECTORY + "index.json") == settings


def test_the_format_stays_2_until_the_text_columns_are_gone(connect, volume, monkeypatch):
    index = connect(dimension=2, text_search={"text": None})
    put(index, old="word")

    def interrupted(*_):
        raise holdfast.Unavailable("the connection has ended")

    with monkeypatch.context() as patches:
        patches.setattr(dataset.Dataset, "configure_text", interrupted)
        with pytest.raises(holdfast.Unavailable):
            index.remove_text_search(["text"])
        assert json.loads(volume.get(DIRECTORY + "index.json"))["format"] == 2
    connect().optimize()
    assert json.loads(volume.get(DIRECTORY + "index.json"))["format"] == 1


def test_a_put_outlasts_several_changes_of_text_search(connect, volume, monkeypatch):
    index, original = connect(dimension=2), dataset.Dataset.replace
    put(index, early="word")
    path, names = DIRECTORY + "index.json", list("abcd")
    settings = json.loads(volume.get(path)) | {"format": 2}

    def interrupted(*arguments):
        if names:
            volume.put(path, json.dumps(settings | {"text_search": {names.pop(): None}}).encode())
        return original(*arguments)

    monkeypatch.setattr(dataset.Dataset, "replace", interrupted)
    put(index, late="word")
    assert not names and keys_of(index.list()) == ["early", "late"]


def test_bad_input_names_its_cause_and_changes_nothing(connect, volume):
    index = connect(dimension=2, non_filterable=["text"])
    put(index, kept="word")
    with pytest.raises(holdfast.InvalidArgument, match="add_text_search"):
        index.query(text="word")
    index.add_text_search({"text": "en"})
    position = volume.info().position
    for call, argument, message in (
        *((index.delete_matching, it, "at least one key") for it in ({}, None, "", {"$or": [{}]})),
        (index.delete_matching, {"$and": []}, "list of 1"),
        (index.delete_matching, {"a": {}}, "operand"),
        (index.delete_matching, {"text": "word"}, "non-filterable"),
        (index.add_text_search, ["title"], "language or None"),
        (index.add_text_search, {"title": "English"}, "give none, or de, en"),
        (index.add_text_search, {"": None}, "length"),
        (index.add_text_search, dict.fromkeys("abcdefghij"), "number of searchable"),
        (index.remove_text_search, "text", "list"),
        (index.query, None, "a vector, a text, or both"),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=message):
            call(argument)
    for text, message in (
        ({"title": "a"}, "'title' has no text search"),
        *((it, "must be a string") for it in ({}, 7, ["a"])),
        ({"text": None}, "text"),
        ("\ud800", "surrogate"),
        ("x" * 1025, "1024"),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=message):
            index.query(text=text)
    with pytest.raises(holdfast.AlreadyExists, match="remove that first"):
        index.add_text_search({"text": "de"})
    index.add_text_search({"text": "en"})
    assert volume.info().position == position


def test_an_index_gains_and_loses_text_search(connect, volume, library, tmp_path):
    index, other = connect(dimension=2), connect()
    put(index, old="red fox", gone="red hen", other="blue")
    index.delete(["gone"])
    settings = volume.get(DIRECTORY + "index.json")
    assert set(json.loads(settings)) == {
        "format",
        "dimension",
        "metric",
        "non_filterable",
        "created_at_ms",
    }
    assert other.count() == 2
    index.add_text_search({"text": None})
    put(other, new="red red")
    volume.snapshot("monday")
    key = library.keys.create(actions=["read", "list"])
    for reader, error in (
        (connect(key=key.token), holdfast.PermissionDenied),
        (connect(f"{volume.name}@monday"), holdfast.FailedPrecondition),
    ):
        with pytest.raises(error):
            reader.delete_matching({"text": "blue"})
        with pytest.raises(error):
            reader.remove_text_search(["text"])
        assert keys_of(reader.query(text="red")) == ["new", "old"]
    writer = library.keys.create(actions=["read", "list", "write"])
    with pytest.raises(holdfast.PermissionDenied):
        connect(key=writer.token).delete_matching({"text": "blue"})

    index.remove_text_search(["text", "absent"])
    with pytest.raises(holdfast.InvalidArgument, match="no text search"):
        other.query(text="red")
    assert volume.get(DIRECTORY + "index.json") == settings
    left = download(volume, tmp_path)
    assert (len(left.schema), left.describe_indices(), left.count_rows()) == (4, [], 3)


@pytest.mark.parametrize("step", ["replace", "configure_text"])
def test_a_put_that_races_with_a_new_column_is_found(connect, monkeypatch, step):
    index, other, original = connect(dimension=2), connect(), getattr(dataset.Dataset, step)
    put(index, early="word")
    calls = [lambda: put(index, late="word"), lambda: other.add_text_search({"text": None})]
    outer, inner = calls if step == "replace" else calls[::-1]

    def interrupted(*arguments):
        monkeypatch.undo()
        inner()
        return original(*arguments)

    monkeypatch.setattr(dataset.Dataset, step, interrupted)
    outer()
    assert sorted(keys_of(index.query(text="word"))) == ["early", "late"]


def test_a_delete_applies_its_filter_to_the_version_that_it_replaces(connect, monkeypatch):
    index, other, original = connect(dimension=2), connect(), dataset.Dataset.replace
    put(index, a="old", b="old")

    def interrupted(*arguments):
        monkeypatch.undo()
        put(other, a="new", c="old", d="old")
        return original(*arguments)

    monkeypatch.setattr(dataset.Dataset, "replace", interrupted)
    assert index.delete_matching({"text": "old"}) == 3
    assert keys_of(index.list()) == ["a"]


@pytest.mark.full
def test_a_reader_completes_what_an_ended_process_began(connect, volume, monkeypatch):
    index = connect(dimension=2)
    put(index, old="word")
    path = DIRECTORY + "index.json"
    settings = json.loads(volume.get(path)) | {"format": 2, "text_search": {"text": None}}
    volume.put(path, json.dumps(settings).encode())
    volume.snapshot("building")
    with pytest.raises(holdfast.FailedPrecondition, match="still being built"):
        connect(f"{volume.name}@building").query(text="word")
    monkeypatch.setattr(maintenance, "_NEGLECTED_AFTER_S", 0)
    reader = connect()
    wait_for("the column", lambda: reader.searchable_keys() == ["text"], WAIT_S)
    assert keys_of(reader.query(text="word")) == ["old"]


@pytest.mark.full
def test_the_background_indexes_texts_and_removes_old_files(connect, volume, monkeypatch, tmp_path):
    monkeypatch.setattr(maintenance, "RETENTION_S", 0.5)
    index = connect(dimension=2, text_search={"text": None})
    metadata = [{"text": f"w{number}"} for number in range(1100)]
    index.put(map(str, range(1100)), np.random.default_rng(0).normal(size=(1100, 2)), metadata)

    def has_settled(segments):
        folders = {it.split("/")[3] for it in files(volume, "_indices/")}
        return len(folders) == segments and len(files(volume, "_versions/")) == 1

    # The text index starts with an empty segment, and the IVF index has one of its own.
    wait_for("the indexing", lambda: has_settled(3), WAIT_S)
    described = download(volume, tmp_path).describe_indices()
    assert [it.num_rows_indexed for it in described] == [1100, 1100]
    monkeypatch.setattr(maintenance, "RETENTION_S", 0.0)
    index.optimize()
    assert has_settled(2)
    assert keys_of(connect().query(text="w77")) == ["77"]


@pytest.mark.full
def test_concurrent_writers_and_changes_of_the_settings_lose_no_text(connect, monkeypatch):
    monkeypatch.setattr(maintenance, "_UNINDEXED_ROWS_MAX", 8)
    clients, steps = [connect(dimension=2) for _ in range(3)], 10

    def write(number):
        for step in range(steps):
            put(clients[number], **{f"shared-{step}": "word", f"own-{number}-{step}": "word"})
            if step == 4 + number:
                clients[number].add_text_search({"text": None, f"other-{number}": "en"})
            elif step % 5 == number:
                with contextlib.suppress(holdfast.Busy):
                    clients[number].optimize()

    with ThreadPoolExecutor() as threads:
        list(threads.map(write, range(3)))
    wait_for("the columns", lambda: len(clients[0].searchable_keys()) == 4, WAIT_S)
    found = keys_of(connect().query(top_k=1000, text="word"))
    assert sorted(found) == keys_of(clients[0].list()) and len(found) == 4 * steps


def test_a_text_index_with_another_tokenizer_is_refused(connect, volume, tmp_path):
    index = connect(dimension=2)
    put(index, own="word")
    edited = download(volume, tmp_path)
    edited.create_scalar_index("key", "INVERTED", base_tokenizer="simple")
    path = DIRECTORY + manifest_path(edited.version)
    volume.put(path, (tmp_path / path).read_bytes())
    with pytest.raises(holdfast.Corrupt, match="unsupported type"):
        index.query([1, 0])
