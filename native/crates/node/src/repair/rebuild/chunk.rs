//! Computes one chunk of a block from k others.

use holdfast_erasure::{Decoder, Place, PresentShard, SHARD_TAIL_BYTES, ShardTail, Workspace};

use super::plan::{Lost, SurveyedSpace};

/// Fills `chunk` from the sources that were read. A replica is simply copied. For an erasure-coded
/// block, it decodes a shard that no owner has, and verifies the block's checksum. Returns the
/// chunk's checksum, or `None` if the sources are inconsistent or no shard is missing.
pub(super) fn make_chunk(
    workspace: &mut Workspace,
    space: &SurveyedSpace,
    lost: &Lost,
    checksums: &[u32],
    bytes: &[u8],
    chunk: &mut [u8],
) -> Option<u32> {
    if space.data == 0 {
        chunk.copy_from_slice(&bytes[..chunk.len()]);
        return Some(checksums[0]);
    }
    let mut present = Vec::with_capacity(checksums.len());
    for (checksum, bytes) in checksums.iter().zip(bytes.chunks_exact(chunk.len())) {
        let (shard, tail) = bytes.split_at(bytes.len() - SHARD_TAIL_BYTES);
        let tail = ShardTail::decode(tail).ok()?;
        present.push(PresentShard {
            tail,
            sum: tail.shard_checksum(*checksum),
            place: Place::At(shard),
        });
    }
    let version = present.first()?.tail.version;
    if version.scheme.data() != usize::from(space.data) || version.chunk_bytes() != chunk.len() {
        return None;
    }
    let mut stripe = Stripe {
        checksums: vec![None; version.scheme.shards()],
        present,
    };
    for shard in &stripe.present {
        stripe.checksums[usize::from(shard.tail.index)] = Some(shard.sum);
    }
    let tail = stripe.make_missing(workspace, lost, chunk)?;
    stripe.check(workspace, chunk.len() - SHARD_TAIL_BYTES)?;
    let (_, place) = chunk.split_at_mut(chunk.len() - SHARD_TAIL_BYTES);
    place.copy_from_slice(&tail.encode());
    stripe.checksums[usize::from(tail.index)].map(|checksum| tail.chunk_checksum(checksum))
}

struct Stripe<'a> {
    present: Vec<PresentShard<'a>>,
    /// CRC-32C of each shard that was read or made, padding included.
    checksums: Vec<Option<u32>>,
}

impl Stripe<'_> {
    /// Decodes a shard that no owner holds, and that no other owner is going to choose.
    ///
    /// Each owner that decodes takes the shard of its own place if that one is missing. The others
    /// share the remaining shards in the order of their places. An owner's choice is therefore the
    /// same whether or not the others have finished.
    fn make_missing(
        &mut self,
        workspace: &mut Workspace,
        lost: &Lost,
        chunk: &mut [u8],
    ) -> Option<ShardTail> {
        let (shards, own) = (self.checksums.len(), usize::from(lost.place));
        let shard_bytes = chunk.len() - SHARD_TAIL_BYTES;
        let mut make_if_missing = |index: usize| {
            if self.checksums.get(index)?.is_some() {
                return None;
            }
            let tail = self.present[0].tail.version.tail(index);
            let checksum = self.make(workspace, &tail, &mut chunk[..shard_bytes])?;
            let crc = tail.chunk_checksum(checksum);
            (lost.sources.iter().all(|source| source.crc != crc)).then_some(tail)
        };
        make_if_missing(own).or_else(|| {
            let decoding = lost.decoding_places(shards);
            let earlier = decoding.iter().filter(|place| **place < own);
            let turn = earlier.filter(|it| make_if_missing(**it).is_none()).count();
            let unclaimed = (0..shards).filter(|it| *it != own && !decoding.contains(it));
            unclaimed.filter_map(make_if_missing).nth(turn)
        })
    }

    fn make(
        &mut self,
        workspace: &mut Workspace,
        tail: &ShardTail,
        shard: &mut [u8],
    ) -> Option<u32> {
        let decoder = Decoder::of(tail.version.scheme);
        let made = decoder.rebuild_shard(workspace, tail, &self.present, shard);
        let checksum = made.ok()?;
        self.checksums[usize::from(tail.index)] = Some(checksum);
        Some(checksum)
    }

    /// Verifies that the checksums of the data shards combine to the writer's block checksum. It
    /// first decodes any data shard whose checksum is not known yet.
    fn check(&mut self, workspace: &mut Workspace, shard_bytes: usize) -> Option<()> {
        let version = self.present[0].tail.version;
        let data = version.scheme.data();
        let mut aside = Vec::new();
        for index in 0..data {
            if self.checksums[index].is_none() {
                aside.resize(shard_bytes, 0);
                self.make(workspace, &version.tail(index), &mut aside)?;
            }
        }
        let checksums: Vec<u32> = self.checksums[..data].iter().flatten().copied().collect();
        let checksum = version
            .scheme
            .block_checksum(version.block_bytes as usize, &checksums);
        (checksum == version.block_checksum).then_some(())
    }
}
