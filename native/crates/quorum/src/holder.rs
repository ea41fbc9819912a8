use holdfast_wire::{Content, NodeTrust, Record};

/// What a node answered for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// How far the record can be relied on.
    pub trust: NodeTrust,
    /// The node's record of the key.
    pub record: Record,
}

/// A node that may have a record of a key: an owner, or a previous owner while the group moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// The node's index in the cluster map.
    pub node: usize,
    /// The node's position among the owners, or `None` for a previous owner.
    pub place: Option<u8>,
    /// Whether the node became an owner through the rebalancing that is in progress.
    pub is_entering: bool,
    /// Whether the cluster map marks the node as up.
    pub is_up: bool,
    /// The node's reply, if it has given one.
    pub reply: Option<Reply>,
}

impl Holder {
    /// Returns the content in the node's reply, or `None` if it has no block or has not replied.
    #[must_use]
    pub fn content(&self) -> Option<Content> {
        self.reply?.record.content
    }
}

/// Returns the holders of a group in a space with `count` owners: first the owners in order, then
/// the previous owners. `owners` and `previous` are the group's node lists from the cluster map, at
/// full length and with -1 for no node.
///
/// Beyond the first `count` entries of `previous`, a node is a holder only if it is not in
/// `owners`. It is included because an owner that is lost during a move is recorded at any free
/// position.
pub fn holders(
    owners: &[i32],
    previous: &[i32],
    count: usize,
    is_up: impl Fn(usize) -> bool,
) -> Vec<Holder> {
    let count = count.min(owners.len());
    let is_moving = previous.iter().any(|node| *node >= 0);
    let present = (0..).zip(&owners[..count]);
    let present = present.map(|(place, node)| (Some(place), node));
    let left = previous[count..].iter().filter(|it| !owners.contains(it));
    let former = previous[..count]
        .iter()
        .chain(left)
        .map(|node| (None, node));
    let mut found: Vec<Holder> = Vec::with_capacity(count);
    for (place, index) in present.chain(former) {
        let Ok(node) = usize::try_from(*index) else {
            continue;
        };
        if found.iter().all(|holder| holder.node != node) {
            found.push(Holder {
                node,
                place,
                is_entering: place.is_some() && is_moving && !previous[..count].contains(index),
                is_up: is_up(node),
                reply: None,
            });
        }
    }
    found
}
