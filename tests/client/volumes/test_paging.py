"""A paged listing names each surviving entry exactly once, whatever is deleted between pages."""

import random
from collections import Counter
from contextlib import suppress

import pytest

from holdfast import IsADirectory, NotFound
from holdfast_metanode.state.namespace import listing
from tests.support.rounds import draw_seed, rounds

KEYS = ["a", "a/", "a/b", "b", "L" * 445]


def identities(page):
    """A null version can be replaced. Its ETag tells them apart, or a delete marker's time."""
    return [(it.key, it.version, it.etag or it.mtime_ns) for it in page.objects]


def versions_of(objects):
    return identities(objects.list_page(versions=True))


def write_history(draw, volume):
    """Puts null versions, and renamed ones with low numbers, at any place among the others."""
    objects, keys = volume.objects, draw.sample(KEYS, 2)
    for key in draw.sample(keys, draw.randint(0, 2)):
        objects.put(key, b"old")
    objects.configure(versioning="enabled")
    volume.put("early", b"early")
    for _ in range(draw.randint(3, 12)):
        key, action = draw.choice(keys), draw.randrange(10)
        if action < 6:
            objects.put(key, b"new")
        elif action == 6:
            objects.delete(key)
        elif action == 7 and not key.endswith("/"):
            with suppress(NotFound, IsADirectory):
                volume.rename("early", key)
        else:
            objects.configure(versioning="suspended")
            objects.put(key, b"null")
            objects.configure(versioning=draw.choice(["enabled", "enabled", "suspended"]))


@pytest.mark.full
def test_versions(in_process, monkeypatch):
    print("seed", seed := draw_seed())
    draw = random.Random(seed)
    for number in range(rounds(150, 2000)):
        monkeypatch.setattr(listing, "_VISITED_MAX", draw.choice([2, 5000]))
        volume = in_process.volume(f"v{number}", create=True)
        objects = volume.objects
        write_history(draw, volume)
        if draw.random() < 0.3:
            volume.snapshot("keeps-the-deleted-rows")
        before, listed, after, version = versions_of(objects), [], "", None
        while True:
            limit = draw.randint(1, 3)
            page = objects.list_page(versions=True, limit=limit, after=after, after_version=version)
            listed += identities(page)
            if not page.more:
                break
            after, version = page.last_key, page.last_version
            in_process.rig.now_ms += 1
            chosen = [listed[-1:], listed, draw.sample(before, min(2, len(before))), []]
            for key, deleted, _ in draw.choice(chosen):
                objects.delete(key, deleted)
            if draw.random() < 0.3:
                objects.delete(after)
        survivors = set(before) & set(versions_of(objects))
        assert max(Counter(listed).values()) == 1, (number, before, listed)
        assert [it for it in listed if it in survivors] == [it for it in before if it in survivors]
        in_process.delete_volume(volume.name, force=True)


def test_the_id_of_a_deleted_null_version_repeats_nothing(in_process):
    objects = in_process.volume("v", create=True).objects
    objects.put("a", b"null")
    objects.configure(versioning="enabled")
    for key in "aab":
        objects.put(key, b"x")
    objects.delete("a", "null")
    page = objects.list_page(versions=True, after="a", after_version="null")
    assert [it.key for it in page.objects] == ["b"]


@pytest.mark.parametrize("recursive", [False, True])
def test_files(in_process, monkeypatch, recursive):
    print("seed", seed := draw_seed())
    draw = random.Random(seed)
    for number in range(rounds(10, 300)):
        monkeypatch.setattr(listing, "_VISITED_MAX", draw.choice([2, 5000]))
        volume = in_process.volume(f"v{number}", create=True)
        names = ["a", "a-b", "b", "c", "L" * 449]
        paths = ["/".join(draw.choices(names, k=draw.randint(1, 3)))[:1000] for _ in range(25)]
        volume.batch.put(dict.fromkeys((path.rstrip("/") for path in paths), b""))
        volume.snapshot("keeps-the-deleted-rows")
        listed, page = [], None
        while page is None or page.next_token:
            page = volume.list_page(recursive=recursive, limit=2, token=page and page.next_token)
            listed += [entry.path for entry in page.entries]
            path = draw.choice(listed[-1:] * 25 + paths)
            path = draw.choice([path, path[: path.rfind("/") + 1] or path])
            volume.delete(path.rstrip("/"), recursive=True, missing_ok=True)
        assert listed == sorted(set(listed))
        assert {entry.path for entry in volume.list(recursive=recursive)} <= set(listed)
