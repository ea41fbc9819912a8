//! Finds the node that replaces an owner that has left a placement group.
//!
//! A node that joins a group can shift other owners to new indices. Owners that stay keep their
//! chunks, and each owner that left is replaced by one of those that joined. Data nodes use the
//! same rule.

/// Returns the index in `owners` of the node that replaces `before[place]`, which has left or was
/// empty. `nobody` is the value that marks an empty entry.
pub(super) fn replacement_index<T: PartialEq>(
    place: usize,
    before: &[T],
    owners: &[T],
    nobody: &T,
) -> usize {
    let mut place = place;
    for _ in before {
        let stands_there = &owners[place];
        if stands_there == nobody {
            break;
        }
        // A node that only changed its index keeps its chunk, so look at the index that it vacated.
        match before.iter().position(|node| node == stands_there) {
            Some(left) => place = left,
            None => break,
        }
    }
    place
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_left_has_a_successor_of_its_own() {
        // (previous owners, current owners, pairs of departed node and successor); 0 is no node.
        type Case = (&'static [i32], &'static [i32], &'static [(i32, i32)]);
        let cases: &[Case] = &[
            (&[1, 2, 3], &[1, 2, 9], &[(3, 9)]),
            (&[1, 2, 3], &[9, 1, 2], &[(3, 9)]),
            (&[1, 2, 3, 4, 5], &[9, 1, 2, 4, 5], &[(3, 9)]),
            (&[1, 2, 3, 4], &[1, 9, 2, 8], &[(3, 9), (4, 8)]),
            (&[1, 2, 3], &[9, 1, 0], &[(2, 9), (3, 0)]),
        ];
        for (before, owners, expected) in cases {
            for (left, successor) in *expected {
                let place = before.iter().position(|node| node == left);
                let place = replacement_index(place.expect("it was there"), before, owners, &0);
                assert_eq!(owners[place], *successor, "{before:?} {owners:?} {left}");
            }
        }
    }
}
