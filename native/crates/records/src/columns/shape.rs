//! Summarizes the JSON values that a column could not take, so that a wider type can be chosen.

use std::collections::HashMap;

use jiter::{Jiter, JiterError, Peek};

use super::scalars::{EXACT_DOUBLE_MAX, is_integer, is_special};

/// Values below this many levels are not looked into.
const DEPTH_MAX: usize = 16;

/// What a number of JSON values have been, taken together.
#[derive(Default)]
pub struct Shape {
    /// The narrowest type of each value. An `integer` fits both a `long` and a `double`.
    pub kinds: Vec<&'static str>,
    /// The fields of the objects, each with its position in the order of first appearance.
    pub fields: HashMap<String, (usize, Shape)>,
    /// The elements of the arrays.
    pub element: Option<Box<Shape>>,
    /// The most fields that one object had.
    pub width: usize,
}

impl Shape {
    /// Adds the next value of `json`. `count` grows by the number of new fields, at any depth.
    pub(super) fn add(
        &mut self,
        json: &mut Jiter<'_>,
        depth: usize,
        count: &mut usize,
    ) -> Result<(), JiterError> {
        let (peek, start) = (json.peek()?, json.current_index());
        let kind = match peek {
            Peek::Object if depth < DEPTH_MAX => {
                let (mut key, mut width) = (json.known_object()?, 0);
                while let Some(name) = key {
                    self.field(name, count).add(json, depth + 1, count)?;
                    (key, width) = (json.next_key()?, width + 1);
                }
                self.width = self.width.max(width);
                "struct"
            }
            Peek::Array if depth < DEPTH_MAX => {
                let (element, mut next) =
                    (self.element.get_or_insert_default(), json.known_array()?);
                while next.is_some() {
                    element.add(json, depth + 1, count)?;
                    next = json.array_step()?;
                }
                "list"
            }
            Peek::Null => return json.known_null(),
            _ => {
                json.known_skip(peek)?;
                match peek {
                    Peek::Object | Peek::Array => "json",
                    Peek::String => "string",
                    Peek::True | Peek::False => "boolean",
                    _ => kind_of_number(&String::from_utf8_lossy(json.slice_to_current(start))),
                }
            }
        };
        if !self.kinds.contains(&kind) {
            self.kinds.push(kind);
        }
        Ok(())
    }

    pub(super) fn field(&mut self, name: &str, count: &mut usize) -> &mut Self {
        let position = self.fields.len();
        let new = || {
            *count += 1;
            (position, Self::default())
        };
        &mut self.fields.entry(name.to_owned()).or_insert_with(new).1
    }
}

fn kind_of_number(text: &str) -> &'static str {
    if !is_integer(text) {
        let fits = is_special(text) || text.parse().is_ok_and(f64::is_finite);
        return if fits { "double" } else { "json" };
    }
    match text.parse::<i64>() {
        Ok(value) if value.unsigned_abs() <= EXACT_DOUBLE_MAX => "integer",
        Ok(_) => "long",
        Err(_) if text.trim_start_matches('-').len() <= 38 => "decimal",
        Err(_) => "json",
    }
}
