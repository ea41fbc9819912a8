//! The blocks that nodes list for each other.

use holdfast_engine::SpaceSpec;
use holdfast_wire::ListedBlock;

pub(crate) fn listed(block: &holdfast_engine::ListedBlock) -> ListedBlock {
    ListedBlock {
        id: block.id,
        tenant: block.tenant,
        space: block.space,
        block_bytes: block.block_bytes,
        crc: block.crc,
        write_id: block.write_id,
        position: block.position,
        idle_ms: block.idle_ms,
        ttl_left_ms: block.ttl_left_ms.map_or(0, |left_ms| left_ms.max(1)),
    }
}

/// Returns a listed block's age as derived from its remaining TTL, or 0 if it has no TTL.
pub(super) fn age_ms(spec: &SpaceSpec, ttl_left_ms: u64) -> u64 {
    match ttl_left_ms {
        0 => 0,
        left_ms => (u64::from(spec.ttl_s) * 1000).saturating_sub(left_ms),
    }
}
