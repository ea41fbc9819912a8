use std::sync::Arc;

use holdfast_tiers::{Cold, FetchDone};
use holdfast_wire::{
    EXISTS_MATCHES, EXISTS_PREFETCHES, EXISTS_PROMPT, EXISTS_TOUCHES, KeysRequest, Rights,
    bitmap_set,
};

use crate::admission::budget::{Charge, charge_of};
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;
use crate::metrics::cache_use::BlockUse;

/// Responds with a bitmap of the stored keys, including those of groups that have moved away. The
/// request's argument selects whether to mark the blocks as used, and to prefetch them.
pub(crate) fn exists(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let keys = KeysRequest::decode(request.body)?;
    session.space(context.shared, keys.space, Rights::READ)?;
    let mut found = std::mem::take(&mut context.scratch.found);
    found.clear();
    found.resize(keys.ids.len(), false);
    let engine = &context.shared.engine;
    let touches = matches!(keys.argument, EXISTS_TOUCHES | EXISTS_PREFETCHES);
    let mut cold = match touches {
        true => engine.touch(keys.space, keys.ids, context.now_ms(), &mut found),
        false => engine.exists(keys.space, keys.ids, context.now_ms(), &mut found),
    };
    let is_prompt = matches!(keys.argument, EXISTS_MATCHES | EXISTS_PROMPT);
    let with_result = |is_found: bool| {
        let results = keys.ids.iter().zip(&found);
        results.filter(move |it| *it.1 == is_found).map(|it| it.0)
    };
    if touches {
        session.note_use(keys.space, (BlockUse::Touched, with_result(true)), context);
    } else if is_prompt {
        for is_found in [true, false] {
            let lookups = (BlockUse::LookedUp { is_found }, with_result(is_found));
            session.note_use(keys.space, lookups, context);
        }
    }
    if keys.argument == EXISTS_MATCHES {
        // A prefix match cannot use blocks after the first miss, so do not prefetch them.
        let prefix = found.iter().take_while(|found| **found).count();
        cold.retain(|cold| (cold.key as usize) < prefix);
    }
    if matches!(keys.argument, EXISTS_MATCHES | EXISTS_PREFETCHES)
        && !session.is_durable(keys.space)
    {
        prefetch(keys.space, &cold, session, context);
    }
    let mut bitmap = exchange.outgoing.buffer();
    bitmap.resize(found.len().div_ceil(8), 0);
    let mut hits = 0;
    for (index, _) in found.iter().enumerate().filter(|(_, found)| **found) {
        bitmap_set(&mut bitmap, index);
        hits += 1;
    }
    if !touches {
        context.counters.keys_hit.add(hits);
        context.counters.keys_missed.add(found.len() as u64 - hits);
    }
    context.scratch.found = found;
    exchange.answer(request.info, &bitmap, context);
    exchange.outgoing.recycle(bitmap);
    Ok(())
}

/// Prefetches as many of these blocks, in order, as the tenant's budget and bandwidth allow.
/// Prefetches have their own budget, so that they never cause a get to be refused as busy.
fn prefetch(space: u32, cold: &[Cold], session: &Session, context: &Context<'_>) {
    let Some(first) = cold
        .first()
        .filter(|_| !session.backlog.is_flash_overloaded)
    else {
        return;
    };
    let mut charge = Charge::none(&session.tenant.prefetches, &context.shared.prefetches);
    let block_bytes = charge_of(first.block_bytes().into());
    let count = charge.take(block_bytes, cold.len());
    let count = session
        .qos
        .admit_prefetch(block_bytes, count, context.now_us);
    charge.give_back(charge.bytes() - count as u64 * block_bytes);
    session.note_flash_reads(space, &cold[..count], context);
    // The last read that ends drops the callback, and with it the charge.
    let done: FetchDone = Arc::new(move |_, _| {
        let _held = &charge;
    });
    let engine = &context.shared.engine;
    engine.prefetch(context.flow, &cold[..count], context.now_ms(), &done);
}
