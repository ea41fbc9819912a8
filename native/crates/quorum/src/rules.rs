use holdfast_wire::Content;

/// How a durable space stores a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Rules {
    /// Nodes that store a copy or a chunk.
    pub owners: usize,
    /// The number of chunks needed to decode a block, or 0 if the space is replicated.
    pub data: usize,
    /// Owners that must have a write before it is acknowledged.
    pub write_quorum: usize,
}

impl Rules {
    /// Copies or distinct chunks that it takes to read a block.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.data.max(1)
    }

    /// Returns whether a read quorum has more nodes than are needed to decode a block. If so, a
    /// read can skip the quorum by asking a witness: an owner that was not marked down since its
    /// repair.
    #[must_use]
    pub fn uses_witnesses(&self) -> bool {
        self.owners + 1 > self.write_quorum + self.needed()
    }

    /// Whether two write quorums can be disjoint.
    #[must_use]
    pub fn has_disjoint_quorums(&self) -> bool {
        2 * self.write_quorum <= self.owners
    }

    /// Returns whether a write must reach every owner that is up, so that no witness can miss it.
    /// If write quorums intersect, a key's first put is exempt: a witness that missed it has no
    /// stale block to return.
    #[must_use]
    pub fn must_reach_witnesses(&self, is_first_put: bool) -> bool {
        self.uses_witnesses() && (self.has_disjoint_quorums() || !is_first_put)
    }

    /// Whether two nodes hold parts of the same block. Chunks without a digest cannot be told apart
    /// here; whoever reads them compares their tails.
    #[must_use]
    pub fn is_same_block(&self, one: Content, other: Content) -> bool {
        one.digest == other.digest && (self.data > 0 || one.crc == other.crc)
    }
}
