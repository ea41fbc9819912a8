use std::collections::HashMap;

use holdfast_engine::{PutKey, Reservation, SpaceSpec};
use holdfast_wire::{KeyStatus, Verdict};

use crate::admission::admitted_put::{AdmittedPut, WantedBlock};
use crate::admission::budget::{Charge, charge_of};
use crate::connection::context::Context;
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;
use crate::durable;
use crate::metrics::cache_use::BlockUse;

/// Decides each key of a put: declines keys that this node does not own, finds those already
/// stored, and reserves memory for the rest within the connection's and the tenant's budgets. A
/// `None` in `writes` is refused. Returns the admitted put and one verdict per key.
pub(super) fn admit(
    session: &Session,
    spec: &SpaceSpec,
    write_id: u32,
    writes: impl Iterator<Item = Option<PutKey>>,
    info: RequestInfo,
    context: &mut Context<'_>,
) -> (AdmittedPut, Vec<Verdict>) {
    let mut admission = Admission {
        verdicts: Vec::new(),
        wanted: Vec::new(),
        durable: session.is_durable(spec.space),
        may_delete: session.may_delete(spec.space),
        charge: Charge::none(&session.grants, &session.tenant.grants),
    };
    let (route, copies) = (context.shared.route(), session.copies(spec.space));
    let too_large = charge_of(spec.block_bytes.into())
        > session
            .grants
            .limit_bytes()
            .min(session.tenant.grants.limit_bytes());
    let scratch = &mut *context.scratch;
    scratch.writes.clear();
    scratch.write_keys.clear();
    for (key, write) in writes.enumerate() {
        admission.verdicts.push(match write {
            None => Verdict::Refused,
            Some(write) if !route.owns(&write.id, copies) => Verdict::NotOwner,
            Some(_) if too_large => Verdict::Refused,
            Some(write) => {
                scratch.writes.push(write);
                scratch.write_keys.push(key as u32);
                Verdict::Busy // Until it is known better.
            }
        });
    }
    admission.reserve(spec, write_id, context);
    if !admission.durable {
        admission.find_stored(spec.space, context);
    }
    context.payload_bytes = admission.wanted.len() as u64 * u64::from(spec.block_bytes);
    let stored = admission.wanted.iter().map(|wanted| &wanted.id);
    session.note_use(spec.space, (BlockUse::Stored, stored), context);
    let writes = context
        .scratch
        .write_keys
        .iter()
        .zip(&context.scratch.writes);
    let present = writes.filter(|it| admission.verdicts[*it.0 as usize] == Verdict::Present);
    let present = present.map(|it| &it.1.id);
    session.note_use(spec.space, (BlockUse::Touched, present), context);
    let duplicates = admission.find_duplicates(context);
    let declined = admission.verdicts.contains(&Verdict::NotOwner);
    let statuses = admission.verdicts.iter().map(status_of).collect();
    let put = AdmittedPut {
        info,
        space: spec.space,
        copies,
        durable: admission.durable,
        tag: write_id,
        statuses,
        declined_by: declined.then(|| route.epoch()),
        duplicates,
        wanted: admission.wanted,
        charge: admission.charge,
    };
    (put, admission.verdicts)
}

struct Admission {
    verdicts: Vec<Verdict>,
    wanted: Vec<WantedBlock>,
    durable: bool,
    may_delete: bool,
    charge: Charge,
}

impl Admission {
    /// Reserves memory in as few engine calls as possible. Keys beyond the budgets stay `Busy`.
    fn reserve(&mut self, spec: &SpaceSpec, write_id: u32, context: &mut Context<'_>) {
        let now_ms = context.now_ms();
        let scratch = &mut *context.scratch;
        let charged_bytes = charge_of(spec.block_bytes.into());
        let mut next = 0;
        while next < scratch.writes.len() {
            let taken = self.charge.take(charged_bytes, scratch.writes.len() - next);
            if taken == 0 {
                return;
            }
            let keys = next..next + taken;
            let (engine, writes) = (&context.shared.engine, &scratch.writes[keys.clone()]);
            let found = &mut scratch.reservations;
            if self.durable {
                let reserve = |write| {
                    durable::put::reserve(context.shared, spec, write, write_id, self.may_delete)
                };
                found.clear();
                found.extend(writes.iter().map(reserve));
            } else {
                engine.reserve(spec, writes, write_id, now_ms, found);
            }
            let before = self.wanted.len();
            for (index, reservation) in keys.clone().zip(scratch.reservations.drain(..)) {
                let key = scratch.write_keys[index];
                self.verdicts[key as usize] = match reservation {
                    Reservation::Write(slot) => {
                        let id = scratch.writes[index].id;
                        self.wanted.push(WantedBlock { key, id, slot });
                        Verdict::Want
                    }
                    Reservation::Present => Verdict::Present,
                    Reservation::Busy => Verdict::Busy,
                    Reservation::Refused(_) => Verdict::Refused,
                    Reservation::Duplicate => Verdict::Duplicate,
                };
            }
            let unused = taken - (self.wanted.len() - before);
            self.charge.give_back(unused as u64 * charged_bytes);
            next = keys.end;
        }
    }

    /// Changes `Busy` to `Present` for the keys that are already stored and need no memory.
    fn find_stored(&mut self, space: u32, context: &mut Context<'_>) {
        let busy = |key: &u32| self.verdicts[*key as usize] == Verdict::Busy;
        let scratch = &mut *context.scratch;
        if !scratch.write_keys.iter().any(busy) {
            return;
        }
        let ids: Vec<_> = scratch.writes.iter().map(|write| write.id).collect();
        scratch.found.clear();
        scratch.found.resize(ids.len(), false);
        let now_ms = context.now_us / 1000;
        let engine = &context.shared.engine;
        engine.exists(space, &ids, now_ms, &mut scratch.found);
        for (key, found) in scratch.write_keys.iter().zip(&scratch.found) {
            let verdict = &mut self.verdicts[*key as usize];
            if *verdict == Verdict::Busy && *found {
                *verdict = Verdict::Present;
            }
        }
    }

    /// Returns the index of each duplicate key with the index of that id's first occurrence.
    fn find_duplicates(&self, context: &Context<'_>) -> Vec<(u32, u32)> {
        if !self.verdicts.contains(&Verdict::Duplicate) {
            return Vec::new();
        }
        let scratch = &context.scratch;
        let mut firsts = HashMap::new();
        let mut duplicates = Vec::new();
        for (key, write) in scratch.write_keys.iter().zip(&scratch.writes) {
            let first = *firsts.entry(write.id).or_insert(*key);
            if self.verdicts[*key as usize] == Verdict::Duplicate {
                duplicates.push((*key, first));
            }
        }
        duplicates
    }
}

fn status_of(verdict: &Verdict) -> KeyStatus {
    match verdict {
        Verdict::Want | Verdict::Duplicate => KeyStatus::Unknown,
        Verdict::Present => KeyStatus::Present,
        Verdict::Busy => KeyStatus::Busy,
        Verdict::Refused => KeyStatus::Refused,
        Verdict::NotOwner => KeyStatus::NotOwner,
    }
}
