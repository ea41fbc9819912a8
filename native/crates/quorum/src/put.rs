//! What a put does once it knows the records of its key.

use holdfast_wire::Content;

use crate::poll::distinct;
use crate::{KeyState, Poll};

/// The block that a caller wants to store.
#[derive(Debug, Clone, Copy)]
pub struct Proposal<'a> {
    /// Hash of its bytes; 0 if none could be computed.
    pub digest: u32,
    /// The checksum of the block, or of each of its chunks in the order of the shards.
    pub checksums: &'a [u32],
}

/// What one owner is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Apply the put's stamp to the copy or chunk that the owner already stores.
    Confirm,
    /// Store this shard (0 for a whole copy) in place of whatever it has.
    Store(usize),
}

/// The decision of a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutPlan {
    /// The put is refused, because the key already has a block with different bytes.
    Refuse,
    /// The key might have a block with different bytes. The put must wait for more replies.
    Wait,
    /// The put can proceed with these steps.
    Write {
        /// The digest to store with new copies or chunks.
        digest: u32,
        /// Index of each owner that answered, and its step. No two get the same shard.
        steps: Vec<(usize, Step)>,
    },
}

impl Poll<'_> {
    /// Decides a put. The poll must be conclusive.
    #[must_use]
    pub fn plan_put(&self, proposal: &Proposal<'_>) -> PutPlan {
        let is_proposed = |content: Content| {
            let digests = [content.digest, proposal.digest];
            proposal.checksums.contains(&content.crc)
                && (digests[0] == digests[1] || digests.contains(&0))
        };
        let mut digest = proposal.digest;
        if let Some(newest) = self.newest().content {
            let parts = || self.having(newest).map(|(_, content)| content);
            let rivals = distinct(parts().filter(|it| !is_proposed(*it)).map(|it| it.crc));
            match self.state_of(newest, rivals) {
                KeyState::Readable(_) => return PutPlan::Refuse,
                KeyState::Undecided if rivals > 0 => return PutPlan::Wait,
                _ => {}
            }
            if parts().any(is_proposed) {
                // New chunks must have the same digest as the stored ones, even if that is 0.
                digest = newest.digest;
            }
        }
        let shard_of = |content: Content| {
            let shard = proposal
                .checksums
                .iter()
                .position(|checksum| *checksum == content.crc);
            shard.filter(|_| content.digest == digest)
        };
        let steps = self.assign(shard_of);
        PutPlan::Write { digest, steps }
    }

    /// Assigns shards to owners. An owner keeps its shard unless an earlier owner has the same one.
    /// The others get the remaining shards, preferably the one that matches their position.
    fn assign(&self, shard_of: impl Fn(Content) -> Option<usize>) -> Vec<(usize, Step)> {
        let is_striped = self.rules.data > 0;
        let mut is_free = vec![true; self.rules.owners];
        let (mut steps, mut lacking) = (Vec::new(), Vec::new());
        for (at, holder) in self.holders.iter().enumerate() {
            let Some(place) = holder.place.filter(|_| holder.reply.is_some()) else {
                continue;
            };
            match holder.content().and_then(&shard_of) {
                Some(shard) if is_free[shard] => {
                    is_free[shard] = !is_striped;
                    steps.push((at, Step::Confirm));
                }
                _ if is_striped => lacking.push((at, usize::from(place))),
                _ => steps.push((at, Step::Store(0))),
            }
        }
        lacking.retain(|(at, place)| {
            let takes_own = std::mem::take(&mut is_free[*place]);
            steps.extend(takes_own.then_some((*at, Step::Store(*place))));
            !takes_own
        });
        let free = (0..is_free.len()).filter(|shard| is_free[*shard]);
        let rest = lacking.iter().zip(free);
        steps.extend(rest.map(|((at, _), shard)| (*at, Step::Store(shard))));
        steps
    }
}
