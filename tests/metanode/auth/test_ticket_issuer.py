"""Which key signs tickets while the cluster changes from one to the next."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.security.tickets import key_id, public_key_bytes
from holdfast_metanode.auth.ticket_issuer import NEWEST_SIGNS_AFTER_S, TicketIssuer
from holdfast_proto import command_pb2 as records
from tests.support.kvstore.tickets import verify
from tests.support.metanode.rig import START_MS

CLUSTER = b"0123456789abcdef"
NEW, OLD = b"n" * 32, b"o" * 32
SIGNS_AFTER_MS = 1000 * NEWEST_SIGNS_AFTER_S


class StoppedClock:
    def __init__(self, unix_ms: int) -> None:
        self._unix_ms = unix_ms

    def monotonic_ms(self) -> int:
        return 0

    def unix_ms(self) -> int:
        return self._unix_ms


@pytest.mark.parametrize(
    ("age_ms", "keys", "signer"),
    [
        (0, [NEW, OLD], OLD),
        (SIGNS_AFTER_MS - 1, [NEW, OLD], OLD),
        (SIGNS_AFTER_MS, [NEW, OLD], NEW),
        (0, [OLD], OLD),
    ],
)
def test_a_new_key_signs_once_data_nodes_know_it(
    age_ms: int, keys: list[bytes], signer: bytes
) -> None:
    cluster = records.ClusterRecord(
        cluster_id=CLUSTER, signing_keys=keys, signing_key_since_ms=START_MS
    )
    now_ms = START_MS + age_ms
    ticket = TicketIssuer(StoppedClock(now_ms), life_s=600).for_tenant(cluster, 7)
    public = public_key_bytes(Ed25519PrivateKey.from_private_bytes(signer))
    found = verify({key_id(public): public}, ticket.bytes, now_ms // 1000, CLUSTER)
    assert found.tenant == 7
