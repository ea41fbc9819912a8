//! Repairs Parquet footers that some writers got wrong, but that other query engines accept.
//!
//! The field numbers are those of `parquet.thrift`. Every function returns `None` for a malformed
//! footer.

use crate::footer::{CHUNK_METADATA, FILE_ROW_GROUPS, GROUP_CHUNKS};
use crate::thrift::{self, Field, fields, find, integer, items};

const FILE_SCHEMA: i16 = 2;
const FILE_ROW_COUNT: i16 = 3;
const FILE_WRITER: i16 = 6;
const GROUP_ROW_COUNT: i16 = 3;
const COLUMN_BYTES: i16 = 7;
const COLUMN_DATA_OFFSET: i16 = 9;
const COLUMN_DICTIONARY_OFFSET: i16 = 11;
const COLUMN_BLOOM_FILTER_BYTES: i16 = 15;
const ELEMENT_REPETITION: i16 = 3;
const ELEMENT_CONVERTED_TYPE: i16 = 6;
const MAP: i64 = 1;
const REQUIRED: i64 = 0;
/// The writer name of early parquet-mr, which left dictionary page headers out of chunk sizes.
const EARLY_PARQUET_MR: &[u8] = b"parquet-mr";

/// Returns the footer with a corrected row count and corrected column chunk ranges. `data_end` is
/// the offset of the footer in its file.
#[must_use]
pub fn repaired(footer: &[u8], data_end: i64) -> Option<Vec<u8>> {
    let file = fields(footer)?;
    let groups = items(find(&file, FILE_ROW_GROUPS)?)?;
    let groups = groups.into_iter().map(fields).collect::<Option<Vec<_>>>()?;
    let mut starts = Vec::new();
    if find(&file, FILE_WRITER).and_then(thrift::binary) == Some(EARLY_PARQUET_MR) {
        for group in &groups {
            for chunk in items(find(group, GROUP_CHUNKS)?)? {
                starts.push(start(&fields(find(&fields(chunk)?, CHUNK_METADATA)?)?)?);
            }
        }
        starts.push(data_end);
        starts.sort_unstable();
    }
    let (mut row_count, mut new_groups) = (0_i64, Vec::new());
    for group in &groups {
        row_count = row_count.checked_add(integer(find(group, GROUP_ROW_COUNT)?)?)?;
        let chunks = items(find(group, GROUP_CHUNKS)?)?.into_iter();
        let chunks = chunks.map(|it| repaired_chunk(it, &starts));
        let chunks = thrift::list(&chunks.collect::<Option<Vec<_>>>()?);
        new_groups.push(thrift::replaced(group, GROUP_CHUNKS, &chunks));
    }
    let file = thrift::replaced(&file, FILE_ROW_GROUPS, &thrift::list(&new_groups));
    let row_count = thrift::encoded_integer(row_count);
    Some(thrift::replaced(
        &fields(&file)?,
        FILE_ROW_COUNT,
        &row_count,
    ))
}

fn start(column: &[Field<'_>]) -> Option<i64> {
    let dictionary = find(column, COLUMN_DICTIONARY_OFFSET).and_then(integer);
    let data = integer(find(column, COLUMN_DATA_OFFSET)?);
    dictionary.filter(|&offset| offset > 0).or(data)
}

/// Repairs a column chunk's metadata. The chunk ends at the next of the sorted `starts`, if any.
fn repaired_chunk(encoded: &[u8], starts: &[i64]) -> Option<Vec<u8>> {
    let chunk = fields(encoded)?;
    let Some(column) = find(&chunk, CHUNK_METADATA) else {
        return Some(encoded.to_vec());
    };
    let mut column = fields(column)?;
    // Dremio wrote 0 for "no dictionary", and used field 15 before Parquet gave it another type.
    column.retain(|it| match it.id {
        COLUMN_DICTIONARY_OFFSET => integer(it.value) != Some(0),
        COLUMN_BLOOM_FILTER_BYTES => it.is_integer(),
        _ => true,
    });
    let start = start(&column)?;
    let bytes = match starts.get(starts.partition_point(|&it| it <= start)) {
        Some(end) => end.checked_sub(start)?,
        None => integer(find(&column, COLUMN_BYTES)?)?,
    };
    let column = thrift::replaced(&column, COLUMN_BYTES, &thrift::encoded_integer(bytes));
    Some(thrift::replaced(&chunk, CHUNK_METADATA, &column))
}

/// Returns the footer with the keys of maps marked as required, which Presto and Athena did not do.
/// The result is good only for reading the schema, because it no longer matches the maps' data.
#[must_use]
pub fn with_required_map_keys(footer: &[u8]) -> Option<Vec<u8>> {
    let file = fields(footer)?;
    let elements = items(find(&file, FILE_SCHEMA)?)?;
    let mut schema: Vec<_> = elements.iter().map(|it| it.to_vec()).collect();
    for (number, element) in elements.iter().enumerate() {
        if find(&fields(element)?, ELEMENT_CONVERTED_TYPE).and_then(integer) == Some(MAP) {
            // In the flattened schema, a map is followed by its entry group and then by its key.
            let key = fields(elements.get(number + 2)?)?;
            let required = thrift::encoded_integer(REQUIRED);
            schema[number + 2] = thrift::replaced(&key, ELEMENT_REPETITION, &required);
        }
    }
    Some(thrift::replaced(&file, FILE_SCHEMA, &thrift::list(&schema)))
}
