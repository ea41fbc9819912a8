"""The parser of the metadata nodes' framed protocol, under any bytes."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast_kvstore.errors import NotLeader, to_wire
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import FrameError, FrameParser, Kind

FRAMES = st.lists(st.tuples(st.sampled_from(Kind), st.binary(max_size=40)), max_size=6)
BODIES = {
    frames.parse_headers: frames.headers_frame({"holdfast-key": "k", "holdfast-tenant": "t"})[5:],
    frames.parse_call: frames.call_frame("/holdfast.v1.Namespace/Read", b"request", 2.5)[5:],
    frames.parse_error: frames.error_frame(NotLeader("host:1"))[5:],
}


def parsed(parser, data, step):
    found = []
    for start in range(0, len(data), step):
        parser.feed(data[start : start + step])
        found += iter(parser.take, None)
    return found


@given(FRAMES, st.integers(1, 50))
def test_frames_arrive_whole_however_the_stream_is_cut(sent, step):
    parser = FrameParser()
    assert parsed(parser, b"".join(frames.frame(*each) for each in sent), step) == sent
    assert parser.buffered_bytes == 0


@given(FRAMES, st.binary(max_size=60), st.integers(1, 50))
def test_any_bytes_are_frames_or_refused_and_little_is_held(sent, noise, step):
    parser, data = FrameParser(40), b"".join(frames.frame(*each) for each in sent) + noise
    with suppress(FrameError):
        found = parsed(parser, data, step)
        assert found[: len(sent)] == sent
        assert data.startswith(b"".join(frames.frame(*each) for each in found))
        assert parser.buffered_bytes < 5 + 40


@given(st.sampled_from(list(BODIES)), st.integers(0, 80), st.integers(0, 8), st.binary(max_size=12))
def test_a_damaged_body_is_read_with_the_right_types_or_refused(parse, at, cut, noise):
    with suppress(FrameError):
        found = parse(BODIES[parse][:at] + noise + BODIES[parse][at + cut :])
        if parse is frames.parse_call:
            assert list(map(type, found)) == [str, bytes, float]
        else:
            texts = found if parse is frames.parse_headers else found.details
            assert all(isinstance(it, str) for it in (*texts, *texts.values()))


@pytest.mark.parametrize("body", [b"\x91" * 9000, b"\xdf\xff\xff\xff\xff", b"\x81\x90\x00", b""])
def test_nested_huge_and_unhashable_headers_are_refused(body):
    with pytest.raises(FrameError):
        frames.parse_headers(body)


def test_a_frame_beyond_the_limit_is_refused_by_its_head():
    parser = FrameParser(1000)
    parser.feed(frames.frame(Kind.CALL, bytes(1001))[:5])
    with pytest.raises(FrameError, match="1001 bytes, the limit is 1000"):
        parser.take()


def test_calls_and_errors_keep_their_content():
    assert frames.parse_call(BODIES[frames.parse_call]) == (
        "/holdfast.v1.Namespace/Read",
        b"request",
        2.5,
    )
    assert to_wire(frames.parse_error(BODIES[frames.parse_error])) == to_wire(NotLeader("host:1"))
