"""The cache that evicts the least recently used entries."""

from holdfast_kvstore.runtime.lru import LruCache


def test_get_counts_as_a_use_and_peek_does_not() -> None:
    cache = LruCache[str, int](2)
    cache.put("a", 1)
    cache.put("b", 2)
    assert (cache.get("a"), cache.peek("b"), cache.get("c")) == (1, 2, None)
    assert cache.put("c", 3) == [("b", 2)]
    assert cache.keys() == ["a", "c"]


def test_replacing_removing_and_clearing_give_room_back() -> None:
    cache = LruCache[str, int](10)
    cache.put("a", 1, 9)
    assert cache.put("a", 2, 4) == cache.put("b", 3, 6) == []
    assert (cache.pop("b"), cache.pop("b")) == (3, None)
    assert cache.put("c", 4, 6) == []
    cache.clear()
    assert cache.put("d", 5, 10) == []
    assert (len(cache), "d" in cache, "a" in cache) == (1, True, False)


def test_an_entry_beyond_the_capacity_is_not_kept() -> None:
    cache = LruCache[str, int](10)
    cache.put("a", 1)
    assert cache.put("b", 2, 11) == [("a", 1), ("b", 2)]
