//! Removes from a Parquet footer the statistics that do not describe all values of their column.
//!
//! The SQL engine answers some queries from statistics alone, and makes three unsafe assumptions:
//! - If only some row groups have bounds, it treats those as the bounds of the whole file.
//! - It treats a missing null count as zero.
//! - It assumes that the bounds of floats include NaN.
//!
//! The field numbers are those of `parquet.thrift`.

use std::collections::HashSet;

use crate::thrift::{self, Field, fields, find, integer, items};

pub(crate) const FILE_ROW_GROUPS: i16 = 4;
pub(crate) const GROUP_CHUNKS: i16 = 1;
pub(crate) const CHUNK_METADATA: i16 = 3;
const CHUNK_COLUMN_INDEX: [i16; 2] = [6, 7];
const COLUMN_TYPE: i16 = 1;
const COLUMN_PATH: i16 = 3;
const COLUMN_VALUE_COUNT: i16 = 5;
const COLUMN_STATISTICS: i16 = 12;
const STATISTICS_NULL_COUNT: i16 = 3;
/// The min and max fields. The deprecated fields 1 and 2 wrongly compare all values as signed.
const STATISTICS_BOUNDS: [i16; 2] = [5, 6];
/// INT96 has no order, and the bounds of FLOAT and DOUBLE leave out NaN.
const UNORDERED_TYPES: [i64; 3] = [3, 4, 5];

/// Returns the footer with all statistics removed, except those of the top-level columns in
/// `wanted` that are reliable in every row group. Returns `None` if the footer is malformed.
#[must_use]
pub fn with_sound_statistics(footer: &[u8], wanted: &HashSet<&[u8]>) -> Option<Vec<u8>> {
    let file = fields(footer)?;
    let groups = items(find(&file, FILE_ROW_GROUPS)?)?;
    let mut unsound = HashSet::new();
    for group in &groups {
        let chunks = items(find(&fields(group)?, GROUP_CHUNKS)?)?;
        let columns = chunks.into_iter().enumerate();
        unsound.extend(columns.filter_map(|(number, chunk)| {
            (is_sound(chunk, wanted) != Some(true)).then_some(number)
        }));
    }
    let groups = groups.into_iter().map(|it| stripped_group(it, &unsound));
    let groups = thrift::list(&groups.collect::<Option<Vec<_>>>()?);
    Some(thrift::replaced(&file, FILE_ROW_GROUPS, &groups))
}

fn is_sound(chunk: &[u8], wanted: &HashSet<&[u8]>) -> Option<bool> {
    let column = fields(find(&fields(chunk)?, CHUNK_METADATA)?)?;
    let [name] = items(find(&column, COLUMN_PATH)?)?[..] else {
        return Some(false);
    };
    let statistics = fields(find(&column, COLUMN_STATISTICS)?)?;
    let null_count = integer(find(&statistics, STATISTICS_NULL_COUNT)?)?;
    let has_bounds = |id| find(&statistics, id).is_some();
    Some(
        wanted.contains(thrift::binary(name)?)
            && !UNORDERED_TYPES.contains(&integer(find(&column, COLUMN_TYPE)?)?)
            && null_count >= 0
            && (STATISTICS_BOUNDS.into_iter().all(has_bounds)
                || null_count == integer(find(&column, COLUMN_VALUE_COUNT)?)?),
    )
}

fn stripped_group(group: &[u8], unsound: &HashSet<usize>) -> Option<Vec<u8>> {
    let group = fields(group)?;
    let mut chunks = Vec::new();
    for (number, chunk) in items(find(&group, GROUP_CHUNKS)?)?.into_iter().enumerate() {
        chunks.push(if unsound.contains(&number) {
            stripped_chunk(fields(chunk)?)?
        } else {
            chunk.to_vec()
        });
    }
    let chunks = thrift::list(&chunks);
    Some(thrift::replaced(&group, GROUP_CHUNKS, &chunks))
}

fn stripped_chunk(mut chunk: Vec<Field<'_>>) -> Option<Vec<u8>> {
    chunk.retain(|it| !CHUNK_COLUMN_INDEX.contains(&it.id));
    let column = fields(find(&chunk, CHUNK_METADATA)?)?;
    let column = thrift::without(&column, &[COLUMN_STATISTICS]);
    Some(thrift::replaced(&chunk, CHUNK_METADATA, &column))
}
