//! Converts JSON numbers and strings to the type of a column, unless that would change them.

use std::borrow::Cow;

use speedate::{Date, DateTime, MicrosecondsPrecisionOverflowBehavior, Time, TimeConfig};

use super::column::{Column, Kind};

pub(super) const EXACT_DOUBLE_MAX: u64 = 1 << 53;
const EXACT_FLOAT_MAX: u64 = 1 << 24;
const MICROS: i64 = 1_000_000;
/// The years 1 to 9999, which all readers can represent.
const SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;

pub(super) fn is_integer(number: &str) -> bool {
    number.bytes().all(|it| it.is_ascii_digit() || it == b'-')
}

/// Returns whether a number is NaN or an infinity by name, and not because it has overflowed.
pub(super) fn is_special(number: &str) -> bool {
    !number.ends_with(|it: char| it.is_ascii_digit())
}

/// Adds a number to a column. Returns `None` if it does not fit.
pub(super) fn push_number(column: &mut Column, text: &str) -> Option<()> {
    // Fractions are rounded, as in any JSON parser. Integers may be ids, so they must stay exact.
    let is_exact = |most| !is_integer(text) || magnitude(text).is_some_and(|it| it <= most);
    match column.kind {
        Kind::Int => column.push(&i32::try_from(scaled(text, 0)?).ok()?.to_le_bytes()),
        Kind::Long => column.push(&i64::try_from(scaled(text, 0)?).ok()?.to_le_bytes()),
        Kind::Float if is_exact(EXACT_FLOAT_MAX) => {
            let value: f32 = text.parse().ok()?;
            column.push(
                &(value.is_finite() || is_special(text))
                    .then_some(value)?
                    .to_le_bytes(),
            );
        }
        Kind::Double if is_exact(EXACT_DOUBLE_MAX) => {
            let value: f64 = text.parse().ok()?;
            column.push(
                &(value.is_finite() || is_special(text))
                    .then_some(value)?
                    .to_le_bytes(),
            );
        }
        Kind::Decimal(precision, scale) => {
            let end = 10u128.checked_pow(precision.into())?;
            let value = scaled(text, scale).filter(|it| it.unsigned_abs() < end)?;
            column.push(&value.to_le_bytes());
        }
        Kind::Timestamp | Kind::Timestamptz => column.push(&epoch_micros(text)?.to_le_bytes()),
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
        _ if column.is_inferred => return None,
        Kind::Boolean => column.push(&[text.parse::<bool>().ok()?.into()]),
        Kind::Binary => {
            let (pairs, rest) = bytes.strip_prefix(br"\x")?.as_chunks::<2>();
            let digit = |it| char::from(it).to_digit(16);
            let byte = |&[high, low]: &[u8; 2]| Some((digit(high)? * 16 + digit(low)?) as u8);
            let value: Vec<u8> = pairs.iter().map(byte).collect::<Option<_>>()?;
            column.push(&rest.is_empty().then_some(value)?);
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
        Kind::Timestamp | Kind::Timestamptz if text.contains(':') => {
            let text = as_rfc3339(text);
            let at = DateTime::parse_bytes_rfc3339_with_config(text.as_bytes(), &config()).ok()?;
            let value = at.timestamp_tz() * MICROS + i64::from(at.time.microsecond);
            let fits = SECONDS.contains(&at.timestamp_tz());
            column.push(&fits.then_some(value)?.to_le_bytes());
        }
        Kind::Uuid => {
            let is_grouped = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
            let digits = (is_grouped && !text.starts_with('+')).then(|| text.replace('-', ""))?;
            column.push(&u128::from_str_radix(&digits, 16).ok()?.to_be_bytes());
        }
        _ => push_number(column, text)?,
    }
    Some(())
}

/// Rewrites the zones of PostgreSQL, Ruby and BigQuery: `+02`, ` +0200` and ` UTC`.
fn as_rfc3339(text: &str) -> Cow<'_, str> {
    match (text.as_bytes(), text.rsplit_once(' ')) {
        ([.., b'+' | b'-', _, _], _) => format!("{text}:00").into(),
        (_, Some((time, "UTC"))) => time.into(),
        (_, Some((time, zone))) if zone.starts_with(['+', '-']) => format!("{time}{zone}").into(),
        _ => text.into(),
    }
}

/// Converts a Unix time in seconds, milliseconds, microseconds or nanoseconds. Only one of these
/// units puts a number between 1973 and 2286, and any other number but zero is ambiguous.
fn epoch_micros(text: &str) -> Option<i64> {
    let billionths = scaled(text, 9)?;
    let micros = [1_000, 1_000_000, 1_000_000_000, 1_000_000_000_000].map(|it| billionths / it);
    let is_plausible = |it: &i128| (10i128.pow(14)..10i128.pow(16)).contains(it) || billionths == 0;
    micros.into_iter().find(is_plausible)?.try_into().ok()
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
