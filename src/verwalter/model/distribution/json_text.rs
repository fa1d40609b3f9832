//! Keeps a JSON value in memory as shared text.
//!
//! A parsed value takes several times the memory of its text. The variables of every retained release pass
//! through several reports, and a node retains all releases of a week's backups.

use std::rc::Rc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A JSON value that is parsed on each use. It is serialized as that value, and not as a string.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonText(Rc<str>);

impl JsonText {
    pub fn new(value: &Value) -> JsonText {
        JsonText(value.to_string().into())
    }

    pub fn to_value(&self) -> Value {
        // The text is the serialization of a value, so it is valid.
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_value().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonText, D::Error> {
        Ok(JsonText::new(&Value::deserialize(deserializer)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::canonical;

    #[test]
    fn the_serialized_form_is_that_of_a_parsed_value() {
        let json = r#"{"z": [1, 1.0, -0.0, 0.1, 1e20, 18446744073709551615], "a": {"\"é\n": null}}"#;
        let value: Value = serde_json::from_str(json).unwrap();
        let text: JsonText = serde_json::from_str(json).unwrap();
        assert_eq!(text.to_value(), value);
        assert_eq!(canonical::to_json(&text), canonical::to_json(&value));
    }
}
