//! Keeps a JSON value in memory as shared text.
//!
//! A parsed value takes several times the memory of its text. The variables of every retained release pass
//! through several reports and every scheduler input, and a node retains all releases of a week's backups.

use std::rc::Rc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::schedule::canonical;

/// A JSON value that is parsed on each use. It is serialized as a string.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonText(Rc<str>);

impl JsonText {
    pub fn new(value: &impl Serialize) -> JsonText {
        JsonText(canonical::to_json(value).into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn to_value(&self) -> Value {
        // The text is the serialization of a value, so it is valid.
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonText, D::Error> {
        Ok(JsonText(String::deserialize(deserializer)?.into()))
    }
}
