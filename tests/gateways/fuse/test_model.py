"""Random calls have the same results in a mount as in a local directory."""

import random

from tests.support.fuse.model import SLOTS, Side, bytes_in, content, draw, outcome
from tests.support.rounds import draw_seed, rounds


def test_random_calls_match_a_local_directory(shared, tmp_path):
    seed = draw_seed()
    print(f"replay with HOLDFAST_SEED={seed}")
    rng, local, mounted = random.Random(seed), Side(tmp_path), Side(shared.a)
    try:
        for step in range(1, 1 + rounds(500, 5000)):
            call = draw(rng)
            is_equal = outcome(local, *call) == outcome(mounted, *call)
            assert is_equal, (step, [each for each in call if not isinstance(each, bytes)])
            if step % 100 == 0:
                for slot in range(SLOTS):
                    local.close(slot)
                    mounted.close(slot)
                assert content(shared.a) == content(tmp_path), step
                assert bytes_in(shared.b) == bytes_in(tmp_path), step
    finally:
        for slot in range(SLOTS):
            local.close(slot)
            mounted.close(slot)
