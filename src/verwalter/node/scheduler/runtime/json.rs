//! Parses JSON metadata and warns about duplicate keys, which `serde_json` would drop silently.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Parses JSON and returns a warning for the first duplicate key. Warnings and errors have the form
/// `LINE:COLUMN: message`.
pub(super) fn parse_with_warning(text: &str) -> Result<(Value, Option<String>), String> {
    let value = serde_json::from_str(text).map_err(format_with_position)?;
    Ok((
        value,
        serde_json::from_str::<JsonDuplicateKeyCheck>(text)
            .err()
            .map(format_with_position),
    ))
}

fn format_with_position(error: serde_json::Error) -> String {
    let message = error.to_string();
    let description = message
        .rsplit_once(" at line ")
        .map_or(&*message, |(description, _)| description);
    format!("{}:{}: {description}", error.line(), error.column())
}

/// A type that deserializes from any JSON value and fails if an object has a duplicate key.
struct JsonDuplicateKeyCheck;

impl<'de> Deserialize<'de> for JsonDuplicateKeyCheck {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonDuplicateKeyCheck)
    }
}

/// Implements the visitor methods for scalar values, which cannot contain keys.
macro_rules! scalars {
    ($($visit:ident($($kind:ty)?)),*) => {
        $(fn $visit<E: Error>(self $(, _: $kind)?) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> Visitor<'de> for JsonDuplicateKeyCheck {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value")
    }

    scalars! { visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str) }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        let mut seen = BTreeSet::new();
        while let Some(key) = items.next_key::<String>()? {
            if let Some(key) = seen.replace(key) {
                return Err(Error::custom(super::duplicate_key_warning(&key)));
            }
            items.next_value::<Self>()?;
        }
        Ok(self)
    }
}
