"""Infers the memory layout of a host pool's pages from the addresses that the pool reports.

`Any` stands for SGLang's own classes and tensors, which this module does not import.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.parts import equal_parts
from holdfast.errors import HoldfastError, Unsupported
from holdfast_kvstore.policies import LIMITS

Numbers = npt.NDArray[np.int64]
_PROBES = 33
"""The number of pages that are sampled to check that pages are evenly spaced."""


@dataclass(frozen=True, slots=True, eq=False)
class Span:
    """One contiguous range of a pool's host memory."""

    address: int
    nbytes: int
    owner: Any

    @property
    def end(self) -> int:
        return self.address + self.nbytes

    @property
    def __array_interface__(self) -> dict[str, Any]:
        """Exposes the range as an array of bytes, whatever the tensor's element type is."""
        return {
            "version": 3,
            "data": (self.address, False),
            "shape": (self.nbytes,),
            "typestr": "|u1",
        }


@dataclass(frozen=True, slots=True)
class Piece:
    """A contiguous run of bytes that every page has, such as one layer's keys."""

    span: int
    """The index of the span that contains the piece."""
    offset: int
    """The byte offset of page 0's piece from the start of the span."""
    stride: int
    """The distance in bytes from one page's piece to the next page's."""
    nbytes: int


@dataclass(frozen=True, slots=True, eq=False)
class PageLayout:
    """A page's pieces, which are stored in order as one block, or as equal parts if too large."""

    spans: tuple[Span, ...]
    pieces: tuple[Piece, ...]
    pages: int
    page_tokens: int

    @property
    def page_bytes(self) -> int:
        return sum(piece.nbytes for piece in self.pieces)

    @property
    def parts(self) -> int:
        """The number of stored blocks per page, which is 1 unless a page exceeds the largest block.

        Raises Unsupported for a page that cannot be split into equal blocks.
        """
        size = self.page_bytes
        parts = equal_parts(size)
        if parts is not None:
            return parts
        raise Unsupported(
            f"a page has {size} bytes, which cannot be split into blocks of up to "
            f"{LIMITS.block_bytes_max} bytes: use a smaller --page-size"
        )

    def pieces_of(self, part: int) -> list[Piece]:
        """Returns the pieces, trimmed where necessary, that make up block `part` of a page."""
        part_bytes = self.page_bytes // self.parts
        first, end = part * part_bytes, (part + 1) * part_bytes
        found, at = [], 0
        for piece in self.pieces:
            start, stop = max(first, at), min(end, at + piece.nbytes)
            if start < stop:
                offset = piece.offset + start - at
                found.append(Piece(piece.span, offset, piece.stride, stop - start))
            at += piece.nbytes
        return found

    def page_numbers(self, slots: Numbers, keys: int) -> Numbers:
        """Returns the page number of each key.

        `slots` is int64[keys * page_tokens], with each page's token slots in order. Raises
        Unsupported if the slots are not whole pages of this pool.
        """
        if slots.shape != (keys * self.page_tokens,):
            raise Unsupported(
                f"{slots.size} slots for {keys} pages of {self.page_tokens} tokens each"
            )
        pages = slots.reshape(keys, self.page_tokens)
        numbers = pages[:, 0] // self.page_tokens
        whole = numbers[:, None] * self.page_tokens + np.arange(self.page_tokens)
        if not np.array_equal(pages, whole):
            raise Unsupported("the slots of a page are not consecutive from the start of the page")
        if keys and not 0 <= numbers.min() <= numbers.max() < self.pages:
            raise Unsupported(f"a page is outside the pool of {self.pages} pages")
        return numbers


def layout_of_pool(pool: Any, as_indices: Callable[[Numbers], Any] = lambda it: it) -> PageLayout:
    """Returns the layout of one of SGLang's host pools.

    `as_indices` converts a NumPy array to the index type that the pool accepts. Raises Unsupported
    for a pool whose pages can move, or are not in host memory.
    """
    _check_kind(pool)
    spans = _spans(_tensors(pool))
    page_tokens = int(getattr(pool, "page_size", 1) or 1)
    pages = int(pool.size) // page_tokens
    if pages < 1:
        raise Unsupported("the pool has no pages")
    probed = np.unique(np.linspace(0, pages - 1, _PROBES, dtype=np.int64))
    if pages > 1:
        probed = np.unique(np.append(probed, 1))
    addresses, sizes = _reported_addresses(pool, probed, page_tokens, as_indices)
    stride = addresses[1] - addresses[0] if pages > 1 else np.zeros_like(addresses[0])
    if not np.array_equal(addresses, addresses[0] + probed[:, None] * stride):
        raise Unsupported("the pool's pages are not evenly spaced")
    pieces = [
        _piece(spans, int(first), int(step), int(size), pages)
        for first, step, size in zip(addresses[0], stride, sizes, strict=True)
    ]
    pieces.sort(key=lambda piece: (piece.span, piece.offset))
    return PageLayout(spans, tuple(pieces), pages, page_tokens)


def layout_of_flat_page(tensor: Any, page_bytes: int) -> PageLayout:
    """Returns the layout of a tensor that holds one flattened page.

    Raises Unsupported for a tensor that has another size, is not contiguous, or is on a GPU.
    """
    nbytes = int(tensor.numel()) * int(tensor.element_size())
    if nbytes != page_bytes or not tensor.is_contiguous() or not _on_host(tensor):
        raise Unsupported(f"a tensor of {nbytes} bytes is not a flat page of {page_bytes} bytes")
    span = Span(int(tensor.data_ptr()), nbytes, tensor)
    return PageLayout((span,), (Piece(0, 0, 0, nbytes),), 1, 1)


def _check_kind(pool: Any) -> None:
    if getattr(pool, "kv_buffer", True) is None:
        raise Unsupported("the pool has no memory of its own")
    if getattr(pool, "shared_allocation_domain", None) is not None:
        raise Unsupported("the pool shares its memory with another pool, so its pages can move")
    if getattr(pool, "dcp_size", 1) != 1 or getattr(pool, "logical_size", pool.size) != pool.size:
        raise Unsupported(
            "the pool's pages are sharded across ranks, each with its own page numbers"
        )


def _tensors(pool: Any) -> Sequence[Any]:
    reported = getattr(pool, "get_hybrid_pool_buffer", None)
    found = reported() if reported is not None else pool.kv_buffer
    listed = found if isinstance(found, (list, tuple)) else [found]
    return [tensor for tensor in listed if tensor is not None and int(tensor.numel())]


def _spans(tensors: Sequence[Any]) -> tuple[Span, ...]:
    found: dict[int, Span] = {}
    for tensor in tensors:
        if not _on_host(tensor):
            raise Unsupported(f"the pool is on {tensor.device}, not in host memory")
        storage = tensor.untyped_storage()
        address = int(storage.data_ptr())
        found.setdefault(address, Span(address, int(storage.nbytes()), tensor))
    return tuple(found.values())


def _on_host(tensor: Any) -> bool:
    return str(tensor.device).partition(":")[0] == "cpu"


def _reported_addresses(
    pool: Any, probed: Numbers, page_tokens: int, as_indices: Callable[[Numbers], Any]
) -> tuple[Numbers, Numbers]:
    """Returns the pool's piece addresses, int64[probed, pieces], and sizes, int64[pieces]."""
    slots = (probed[:, None] * page_tokens + np.arange(page_tokens)).reshape(-1)
    try:
        reported = pool.get_page_buffer_meta(as_indices(slots))
    except HoldfastError:
        raise
    except Exception as error:
        layout = getattr(pool, "layout", None)
        raise Unsupported(
            f"the pool does not report its page addresses in layout {layout}: {error}"
        ) from error
    if reported is None or not len(reported[0]) or len(reported[0]) % len(probed):
        raise Unsupported("the pool does not report its page addresses")
    addresses = np.array(reported[0], dtype=np.int64).reshape(len(probed), -1)
    sizes = np.array(reported[1], dtype=np.int64).reshape(len(probed), -1)
    if (sizes != sizes[0]).any() or (sizes < 1).any():
        raise Unsupported("the pool's pages differ in size")
    return addresses, sizes[0]


def _piece(spans: Sequence[Span], first: int, stride: int, nbytes: int, pages: int) -> Piece:
    last = first + (pages - 1) * stride
    for number, span in enumerate(spans):
        if span.address <= min(first, last) and max(first, last) + nbytes <= span.end:
            return Piece(number, first - span.address, stride, nbytes)
    raise Unsupported("the pool's pages are outside the buffers that it reports")
