use holdfast_wire::{KeyStatus, KeysRequest, Rights};

use super::blocks::answer_statuses;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;

/// The most bytes that the node verifies for one request. A report's further keys get `Busy`.
const CHECK_BYTES_MAX: u64 = 4 << 20;

/// Verifies the in-memory blocks of these keys, up to about `CHECK_BYTES_MAX`, and drops the
/// corrupt ones.
pub(super) fn drop_damaged(keys: &KeysRequest<'_>, context: &Context<'_>) {
    let memory = context.shared.engine.memory();
    let (mut found, mut bytes) = (Vec::new(), 0);
    memory.get(keys.space, keys.ids, context.now_ms(), &mut found);
    for (id, block) in keys.ids.iter().zip(found) {
        let Some(block) = block else { continue };
        bytes += block.block_bytes() as u64;
        if memory.drop_if_corrupt(keys.space, id, block.write_id()) {
            context.counters.keys_corrupt_stored.add(1);
        }
        if bytes >= CHECK_BYTES_MAX {
            return;
        }
    }
}

/// Verifies blocks that a caller reports as corrupt. The status is `Corrupt` if the node confirmed
/// this and dropped the block, and `Miss` if there was nothing to drop.
pub(crate) fn report(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let keys = KeysRequest::decode(request.body)?;
    let spec = session.space(context.shared, keys.space, Rights::READ)?;
    let checked_max = (CHECK_BYTES_MAX / u64::from(spec.block_bytes.max(1))).max(1) as usize;
    let engine = &context.shared.engine;
    let counters = context.counters;
    let statuses = keys.ids.iter().enumerate().map(|(index, id)| {
        if index >= checked_max {
            KeyStatus::Busy
        } else if engine
            .memory()
            .drop_if_corrupt(keys.space, id, keys.argument)
        {
            counters.keys_corrupt_stored.add(1);
            KeyStatus::Corrupt
        } else {
            KeyStatus::Miss
        }
    });
    answer_statuses(exchange, request.info, statuses, context.epoch());
    Ok(())
}
