"""The pauses between attempts."""

from itertools import islice

from holdfast_kvstore.runtime.backoff import Backoff


def test_pauses_grow_up_to_the_longest() -> None:
    assert list(islice(Backoff(1, 5).pauses(), 5)) == [1, 2, 4, 5, 5]
    assert list(islice(Backoff(2, 9, growth=1.5).pauses(), 3)) == [2, 3, 4.5]


def test_a_long_outage_does_not_overflow() -> None:
    assert Backoff(0.001, 30).pause_s(10**9) == 30


def test_jitter_only_shortens_a_pause() -> None:
    pauses = {Backoff(1, 4, jitter=0.5).pause_s(9) for _ in range(100)}
    assert len(pauses) > 1
    assert all(2 <= pause <= 4 for pause in pauses)
