"""The encrypted temporary file, against a bytearray."""

import os
import random
from contextlib import closing

import pytest

from holdfast_kvstore.runtime.scratch_file import ScratchFile


@pytest.mark.parametrize("seed", range(3))
def test_it_holds_what_was_written_and_shows_none_of_it(seed):
    draw, model = random.Random(seed), bytearray()

    def offset():
        return draw.choice((draw.randrange(400_000), draw.randrange(6) << 16))

    with closing(ScratchFile()) as file:
        for _ in range(150):
            if draw.random() < 0.3:
                file.truncate(size := offset())
                model[:] = model[:size].ljust(size, b"\0")
            else:
                file.write(at := offset(), data := draw.randbytes(1 + offset() // 2))
                model[:] = model.ljust(at, b"\0")
                model[at : at + len(data)] = data
            start, end = sorted((offset(), offset()))
            assert (file.size, file.read(start, end)) == (len(model), model[start:end])
        file.write(0, b"secret" * 50_000)
        assert b"secret" not in os.pread(file.fileno(), 1 << 20, 0)
