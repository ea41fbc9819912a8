//! Converts JSON numbers and strings to the type of a column, unless that would change them.

use speedate::{Date, DateTime, MicrosecondsPrecisionOverflowBehavior, Time, TimeConfig};

use super::column::{Column, Kind};

const EXACT_DOUBLE_MAX: u64 = 1 << 53;
const EXACT_FLOAT_MAX: u64 = 1 << 24;
const MICROS: i64 = 1_000_000;
/// The years 1 to 9999, which all readers can represent.
const SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;

pub(super) fn is_integer(number: &[u8]) -> bool {
    !number.iter().any(|it| matches!(it, b'.' | b'e' | b'E'))
}

/// Adds a number to a column. Returns `None` if it does not fit.
pub(super) fn push_number(column: &mut Column, number: &[u8]) -> Option<()> {
    let text = std::str::from_utf8(number).ok()?;
    // Fractions are rounded, as in any JSON parser. Integers may be ids, so they must stay exact.
    let is_exact = |most| !is_integer(number) || magnitude(text).is_some_and(|it| it <= most);
    match column.kind {
        Kind::Int => column.push(&i32::try_from(scaled(text, 0)?).ok()?.to_le_bytes()),
        Kind::Long => column.push(&i64::try_from(scaled(text, 0)?).ok()?.to_le_bytes()),
        Kind::Float if is_exact(EXACT_FLOAT_MAX) => {
            let value = text.parse::<f32>().ok().filter(|it| it.is_finite())?;
            column.push(&value.to_le_bytes());
        }
        Kind::Double if is_exact(EXACT_DOUBLE_MAX) => {
            let value = text.parse::<f64>().ok().filter(|it| it.is_finite())?;
            column.push(&value.to_le_bytes());
        }
        Kind::Decimal(..) => push_text(column, text)?,
        _ => return None,
    }
    Some(())
}

/// Adds a string to a column. Returns `None` if it does not fit.
pub(super) fn push_text(column: &mut Column, text: &str) -> Option<()> {
    let bytes = text.as_bytes();
    let config = || TimeConfig {
        microseconds_precision_overflow_behavior: MicrosecondsPrecisionOverflowBehavior::Truncate,
        ..TimeConfig::default()
    };
    match column.kind {
        Kind::String => column.push(bytes),
        Kind::Decimal(precision, scale) => {
            let end = 10u128.checked_pow(precision.into())?;
            let value = scaled(text, scale).filter(|it| it.unsigned_abs() < end)?;
            column.push(&value.to_le_bytes());
        }
        Kind::Date => {
            let date = Date::parse_bytes_rfc3339(bytes)
                .ok()
                .filter(|it| it.year > 0)?;
            column.push(&(date.timestamp().div_euclid(86_400) as i32).to_le_bytes());
        }
        Kind::Time => {
            let time = Time::parse_bytes_with_config(bytes, &config()).ok()?;
            let value = i64::from(time.total_seconds()) * MICROS + i64::from(time.microsecond);
            column.push(&time.tz_offset.is_none().then_some(value)?.to_le_bytes());
        }
        Kind::Timestamp | Kind::Timestamptz => {
            let at = DateTime::parse_bytes_rfc3339_with_config(bytes, &config()).ok()?;
            let fits = match column.kind {
                Kind::Timestamp => at.time.tz_offset.unwrap_or(0) == 0,
                _ => at.time.tz_offset.is_some(),
            };
            let value = at.timestamp_tz() * MICROS + i64::from(at.time.microsecond);
            let fits = fits && SECONDS.contains(&at.timestamp_tz());
            column.push(&fits.then_some(value)?.to_le_bytes());
        }
        Kind::Uuid => {
            let is_grouped = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
            let digits = (is_grouped && !text.starts_with('+')).then(|| text.replace('-', ""))?;
            column.push(&u128::from_str_radix(&digits, 16).ok()?.to_be_bytes());
        }
        _ => return None,
    }
    Some(())
}

/// Turns a column of integers into one of doubles, if all of them stay exact.
pub(super) fn widen(column: &mut Column, record: usize) {
    let (values, _) = column.values.as_chunks_mut();
    let is_exact = |it: &[u8; 8]| i64::from_le_bytes(*it).unsigned_abs() <= EXACT_DOUBLE_MAX;
    if values.iter().all(is_exact) {
        for value in values {
            *value = (i64::from_le_bytes(*value) as f64).to_le_bytes();
        }
        (column.kind, column.widened_by) = (Kind::Double, Some(record));
    }
}

fn magnitude(integer: &str) -> Option<u64> {
    integer.trim_start_matches('-').parse().ok()
}

/// Returns a decimal number times ten to the power of `scale`, if that is an integer.
fn scaled(text: &str, scale: u8) -> Option<i128> {
    if let (0, Ok(integer)) = (scale, text.parse::<i64>()) {
        return Some(integer.into());
    }
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fraction = fraction.trim_end_matches('0');
    whole
        .ends_with(|it: char| it.is_ascii_digit())
        .then_some(())?;
    let value: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = i64::from(exponent.parse::<i32>().ok()?) + i64::from(scale) - fraction.len() as i64;
    let factor = 10i128.checked_pow(shift.unsigned_abs().try_into().ok()?)?;
    match shift < 0 {
        true => (value % factor == 0).then_some(value / factor),
        false => value.checked_mul(factor),
    }
}
