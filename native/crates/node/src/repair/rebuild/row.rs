//! Decides what this node must do about a cache block, given what its owners hold. No I/O.

use holdfast_quorum::distinct;
use holdfast_wire::BlockId;

/// One chunk of a block, or one whole copy, that an owner holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Holding {
    pub(super) id: BlockId,
    pub(super) space: u32,
    /// The owner's position among the owners of the block's group.
    pub(super) place: u8,
    /// Whether this write appears in the delete log of any owner.
    pub(super) is_deleted: bool,
    /// The owner's index among the nodes of the map.
    pub(super) node: u16,
    /// The chunk's checksum. Two chunks of a block with equal checksums are the same shard.
    pub(super) crc: u32,
    pub(super) write_id: u32,
    pub(super) position: u32,
    pub(super) ttl_left_ms: u64,
}

/// The facts, besides the holdings, that a decision about a block depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// This node's position among the block's owners.
    pub(super) own_place: u8,
    /// The number of chunks needed to decode the block, or 0 if it is replicated.
    pub(super) data: u8,
    /// Whether this node holds the block only in place of its single owner.
    pub(super) is_stand_in: bool,
    /// Whether every owner responded, so that an unlisted chunk is known not to exist.
    pub(super) all_heard: bool,
    /// Whether this node has missed entries of the delete log of an owner that responded.
    pub(super) in_doubt: bool,
}

/// What this node must do about one block.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Nothing,
    /// Rebuild this node's chunk. `spare` more chunks can be lost before the block is
    /// unrecoverable. `replaces` is set if this node holds a duplicate of another owner's shard.
    Rebuild {
        spare: u8,
        replaces: bool,
    },
    /// Drop this node's chunk: nobody can read the block.
    DropLeftover,
    /// Drop this node's replica: no other owner has one, and this node may have missed a delete.
    DropDoubtful,
    /// Drop the stand-in's copy: the owner has the block.
    DropReturned,
}

/// Decides what to do about one block. `row` has the chunks that its owners hold.
pub(super) fn judge(row: &[Holding], rules: &Rules) -> Action {
    let alive = || row.iter().filter(|holding| !holding.is_deleted);
    let own = alive().find(|holding| holding.place == rules.own_place);
    let others = || alive().filter(|holding| holding.place != rules.own_place);
    if rules.data == 0 {
        let copies = others().count() as u8;
        return match own {
            Some(_) if copies > 0 && rules.is_stand_in => Action::DropReturned,
            None if copies > 0 && !rules.is_stand_in => Action::Rebuild {
                spare: copies - 1,
                replaces: false,
            },
            Some(_) if copies == 0 && rules.in_doubt => Action::DropDoubtful,
            _ => Action::Nothing,
        };
    }
    let shards = distinct(others().map(|other| other.crc)) as u8;
    let is_known_elsewhere = |own: &Holding| others().any(|other| other.crc == own.crc);
    // If two owners hold the same shard, the one in the later position replaces it.
    let makes_way = |own: &Holding| {
        let mut same = others().filter(|other| other.crc == own.crc);
        rules.all_heard && same.any(|other| other.place < own.place)
    };
    match own {
        None if shards >= rules.data => Action::Rebuild {
            spare: shards - rules.data,
            replaces: false,
        },
        Some(own) if shards >= rules.data && makes_way(own) => Action::Rebuild {
            spare: shards - rules.data,
            replaces: true,
        },
        Some(own) if rules.all_heard => {
            let all = shards + u8::from(!is_known_elsewhere(own));
            if all < rules.data {
                Action::DropLeftover
            } else {
                Action::Nothing
            }
        }
        _ => Action::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: u8 = 4;

    fn row(chunks: &[(u8, u32)]) -> Vec<Holding> {
        let holding = |&(place, crc)| Holding {
            id: [1; 16],
            space: 1,
            place,
            is_deleted: false,
            node: u16::from(place),
            crc,
            write_id: 5,
            position: 0,
            ttl_left_ms: 0,
        };
        chunks.iter().map(holding).collect()
    }

    fn rules(own_place: u8, data: u8) -> Rules {
        Rules {
            own_place,
            data,
            is_stand_in: false,
            all_heard: true,
            in_doubt: false,
        }
    }

    #[test]
    fn a_missing_chunk_is_rebuilt_as_long_as_enough_others_are_there() {
        let five = row(&[(1, 11), (2, 12), (3, 13), (4, 14), (5, 15)]);
        let lost = |spare| Action::Rebuild {
            spare,
            replaces: false,
        };
        assert_eq!(judge(&five, &rules(0, DATA)), lost(1));
        assert_eq!(judge(&five[1..], &rules(0, DATA)), lost(0));
        assert_eq!(judge(&five[2..], &rules(0, DATA)), Action::Nothing);
        assert_eq!(judge(&five, &rules(5, DATA)), Action::Nothing);
    }

    #[test]
    fn of_two_equal_shards_the_later_one_makes_way() {
        let twice = row(&[(0, 10), (1, 11), (2, 12), (3, 13), (4, 14), (5, 11)]);
        let path = Action::Rebuild {
            spare: 1,
            replaces: true,
        };
        assert_eq!(judge(&twice, &rules(5, DATA)), path);
        assert_eq!(judge(&twice, &rules(1, DATA)), Action::Nothing);
        let unheard = Rules {
            all_heard: false,
            ..rules(5, DATA)
        };
        assert_eq!(judge(&twice, &unheard), Action::Nothing);
    }

    #[test]
    fn too_few_chunks_are_leftovers_once_every_owner_was_heard() {
        let three = row(&[(0, 10), (1, 11), (4, 14)]);
        assert_eq!(judge(&three, &rules(4, DATA)), Action::DropLeftover);
        let unheard = Rules {
            all_heard: false,
            ..rules(4, DATA)
        };
        assert_eq!(judge(&three, &unheard), Action::Nothing);
        let equal = row(&[(0, 10), (1, 11), (2, 12), (3, 10)]);
        assert_eq!(judge(&equal, &rules(0, DATA)), Action::DropLeftover);
    }

    #[test]
    fn a_whole_copy_comes_back_unless_it_was_deleted() {
        let mut one = row(&[(1, 10)]);
        let lost = Action::Rebuild {
            spare: 0,
            replaces: false,
        };
        assert_eq!(judge(&one, &rules(0, 0)), lost);
        assert_eq!(judge(&one, &rules(1, 0)), Action::Nothing);
        let in_doubt = Rules {
            in_doubt: true,
            ..rules(1, 0)
        };
        assert_eq!(judge(&one, &in_doubt), Action::DropDoubtful);
        one[0].is_deleted = true;
        assert_eq!(judge(&one, &rules(0, 0)), Action::Nothing);
    }
}
