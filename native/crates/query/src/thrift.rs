//! As much of Thrift's compact protocol as it takes to edit the fields of a struct.
//!
//! Values stay encoded, so fields that this code does not know are copied unchanged. Every function
//! returns `None` for malformed input.

const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const SET: u8 = 10;
const MAP: u8 = 11;
const STRUCT: u8 = 12;
const UUID: u8 = 13;
const DEPTH_MAX: u8 = 32;

/// A field of a struct.
#[derive(Clone, Copy)]
pub struct Field<'a> {
    pub id: i16,
    kind: u8,
    pub value: &'a [u8],
}

impl Field<'_> {
    /// Returns whether the field is an integer of 16 to 64 bits.
    pub fn is_integer(&self) -> bool {
        (I16..=I64).contains(&self.kind)
    }
}

/// Returns the fields of the struct at the start of `input`.
pub fn fields(mut input: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut found = Vec::new();
    each_field(&mut input, 0, &mut |field| found.push(field))?;
    Some(found)
}

/// Returns the value of a field.
pub fn find<'a>(fields: &[Field<'a>], id: i16) -> Option<&'a [u8]> {
    fields.iter().find(|it| it.id == id).map(|it| it.value)
}

/// Returns the items of a list.
pub fn items(mut input: &[u8]) -> Option<Vec<&[u8]>> {
    let (count, kind) = list_header(&mut input)?;
    (0..count).map(|_| item(&mut input, kind, 0)).collect()
}

/// Decodes an integer of 16 to 64 bits.
pub fn integer(mut input: &[u8]) -> Option<i64> {
    zigzag(&mut input)
}

/// Encodes an integer of 16 to 64 bits.
pub fn encoded_integer(number: i64) -> Vec<u8> {
    let mut output = Vec::new();
    put_varint(
        &mut output,
        ((number << 1) ^ (number >> 63)).cast_unsigned(),
    );
    output
}

/// Decodes a string.
pub fn binary(mut input: &[u8]) -> Option<&[u8]> {
    let length = varint(&mut input)?;
    take(&mut input, length)
}

/// Encodes a struct without the fields `removed`.
pub fn without(fields: &[Field<'_>], removed: &[i16]) -> Vec<u8> {
    encode(
        fields
            .iter()
            .filter(|it| !removed.contains(&it.id))
            .copied(),
    )
}

/// Encodes a struct in which the field `id` has another value of the same type.
pub fn replaced(fields: &[Field<'_>], id: i16, value: &[u8]) -> Vec<u8> {
    encode(fields.iter().map(|&it| Field {
        value: if it.id == id { value } else { it.value },
        ..it
    }))
}

/// Encodes a list of structs.
pub fn list(structs: &[Vec<u8>]) -> Vec<u8> {
    let mut output = vec![0xf0 | STRUCT];
    put_varint(&mut output, structs.len() as u64);
    output.extend(structs.iter().flatten());
    output
}

fn encode<'a>(fields: impl Iterator<Item = Field<'a>>) -> Vec<u8> {
    let mut output = Vec::new();
    for Field { id, kind, value } in fields {
        // The long form of a field's header, which does not depend on the field before it.
        output.push(kind);
        put_varint(&mut output, ((id << 1) ^ (id >> 15)).cast_unsigned().into());
        output.extend_from_slice(value);
    }
    output.push(0);
    output
}

fn each_field<'a>(input: &mut &'a [u8], depth: u8, visit: &mut dyn FnMut(Field<'a>)) -> Option<()> {
    let mut id: i16 = 0;
    loop {
        let header = take(input, 1)?[0];
        id = match header >> 4 {
            _ if header == 0 => return Some(()),
            0 => zigzag(input)?.try_into().ok()?,
            step => id.checked_add(step.into())?,
        };
        let kind = header & 15;
        let value = match kind {
            TRUE | FALSE => &[][..],
            _ => item(input, kind, depth)?,
        };
        visit(Field { id, kind, value });
    }
}

/// Takes one value from the input. It always takes at least one byte, which bounds every loop.
fn item<'a>(input: &mut &'a [u8], kind: u8, depth: u8) -> Option<&'a [u8]> {
    let start = *input;
    match kind {
        _ if depth > DEPTH_MAX => return None,
        TRUE | FALSE | BYTE => _ = take(input, 1)?,
        I16..=I64 => _ = varint(input)?,
        DOUBLE => _ = take(input, 8)?,
        UUID => _ = take(input, 16)?,
        BINARY => {
            let length = varint(input)?;
            take(input, length)?;
        }
        LIST | SET => {
            let (count, kind) = list_header(input)?;
            (0..count).try_for_each(|_| item(input, kind, depth + 1).map(drop))?;
        }
        MAP => {
            let count = varint(input)?;
            let kinds = if count == 0 { 0 } else { take(input, 1)?[0] };
            for _ in 0..count {
                item(input, kinds >> 4, depth + 1)?;
                item(input, kinds & 15, depth + 1)?;
            }
        }
        STRUCT => each_field(input, depth + 1, &mut |_| ())?,
        _ => return None,
    }
    Some(&start[..start.len() - input.len()])
}

fn list_header(input: &mut &[u8]) -> Option<(u64, u8)> {
    let header = take(input, 1)?[0];
    let count = match header >> 4 {
        15 => varint(input)?,
        count => count.into(),
    };
    Some((count, header & 15))
}

fn take<'a>(input: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    input.split_off(..usize::try_from(length).ok()?)
}

fn varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(input, 1)?[0];
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn zigzag(input: &mut &[u8]) -> Option<i64> {
    varint(input).map(|it| (it >> 1).cast_signed() ^ -(it & 1).cast_signed())
}

fn put_varint(output: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        output.push(number as u8 | 0x80);
        number >>= 7;
    }
    output.push(number as u8);
}
