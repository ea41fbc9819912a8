"""Members have the same rows at the same index, whether they have run commands or copied rows."""

from __future__ import annotations

from holdfast_metanode.store.interface import Store, read_applied


class StatesEqual:
    def __init__(self) -> None:
        self._digests: dict[int, int] = {}

    def see(self, member_id: int, store: Store) -> None:
        with store.read() as reader:
            index, digest = read_applied(reader).index, hash(tuple(reader.scan(b"")))
        first = self._digests.setdefault(index, digest)
        assert first == digest, f"member {member_id} has other rows at {index}"
