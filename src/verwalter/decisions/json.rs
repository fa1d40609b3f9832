//! Reads and writes the JSON of scheduler inputs and schedules.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Decodes a value that a Lua scheduler may have written. Lua encodes an empty map as an array.
pub fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, String> {
    let decoded = T::deserialize(value).or_else(|_| {
        let mut value = value.clone();
        remove_fields(&mut value, |field| field.is_null() || *field == json!([]));
        T::deserialize(&value)
    });
    decoded
        .map_err(|e| format!("invalid scheduler input: {e}; run the same version of verwalter on all nodes"))
}

/// Encodes a public part of the schedule. Its format omits the fields that are null, false or empty.
pub fn encode_public(value: &impl Serialize) -> Value {
    let mut value = json!(value);
    remove_fields(&mut value, |field| match field {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    });
    value
}

fn remove_fields(value: &mut Value, is_unwanted: fn(&Value) -> bool) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| {
            remove_fields(field, is_unwanted);
            !is_unwanted(field)
        });
    }
}

/// Returns no fields if `value` is not an object.
pub fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the elements of an array or the values of an object.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    let elements = value.as_array().into_iter().flatten();
    elements.chain(fields(value).map(|(_, field)| field))
}
