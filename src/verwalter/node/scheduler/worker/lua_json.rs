//! Converts between JSON and Lua values.
//!
//! Lua uses tables for both arrays and objects. An empty table becomes a JSON array unless a metatable marks
//! it as an object. Empty objects in the scheduler's input carry such a metatable. A scheduler can set the
//! type explicitly with the functions `json.object` and `json.array` of the built-in Lua library.

use mlua::{Lua, Table, Value as LuaValue};
use serde_json::{Map, Number, Value};
use verwalter_model::schedule::canonical;

/// The maximum nesting depth of a value returned by a scheduler. The limit stops infinite recursion on a
/// table that contains itself.
const MAX_DEPTH: usize = 100;

/// Metatables that mark a Lua table as a JSON object.
#[derive(Debug, Clone)]
pub struct JsonObjectMetatables {
    /// The metatable for a Lua table that always becomes a JSON object, regardless of its keys.
    pub object: Table,
    /// The metatable for a Lua table that becomes a JSON object if it is empty. If the table has entries, its
    /// keys determine the JSON type.
    pub empty_object: Table,
}

impl JsonObjectMetatables {
    /// Creates the marker metatables in `lua`.
    pub fn new(lua: &Lua) -> mlua::Result<JsonObjectMetatables> {
        Ok(JsonObjectMetatables {
            object: lua.create_table()?,
            empty_object: lua.create_table()?,
        })
    }

    /// Converts a JSON value to Lua. Null members are omitted, and integers above 2⁶³-1 become floats.
    pub fn to_lua(&self, lua: &Lua, value: &Value) -> mlua::Result<LuaValue> {
        Ok(match value {
            Value::Null => LuaValue::Nil,
            Value::Bool(value) => LuaValue::Boolean(*value),
            Value::Number(number) => match number.as_i64() {
                Some(integer) => LuaValue::Integer(integer),
                None => LuaValue::Number(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => LuaValue::String(lua.create_string(text)?),
            Value::Array(items) => {
                let table = lua.create_table_with_capacity(items.len(), 0)?;
                for (i, item) in items.iter().enumerate() {
                    table.raw_set(i + 1, self.to_lua(lua, item)?)?;
                }
                LuaValue::Table(table)
            }
            Value::Object(items) => {
                let table = lua.create_table_with_capacity(0, items.len())?;
                for (key, item) in items {
                    table.raw_set(key.as_str(), self.to_lua(lua, item)?)?;
                }
                if items.is_empty() {
                    table.set_metatable(Some(self.empty_object.clone()))?;
                }
                LuaValue::Table(table)
            }
        })
    }

    /// Converts a Lua value to JSON. NaN becomes null, as in the original verwalter.
    ///
    /// If a value has no JSON representation, the error names its path.
    pub fn to_json(&self, value: &LuaValue) -> Result<Value, String> {
        self.convert(value, &mut Vec::new())
    }

    fn convert(&self, value: &LuaValue, path: &mut Vec<String>) -> Result<Value, String> {
        let unsupported = |description: &str| {
            Err(format!(
                "{} is {description} and cannot be converted to JSON; return only tables, strings, finite \
                 numbers and booleans",
                format_path(path)
            ))
        };
        match value {
            LuaValue::Nil => Ok(Value::Null),
            LuaValue::Boolean(value) => Ok(Value::Bool(*value)),
            LuaValue::Integer(integer) => Ok(Value::from(*integer)),
            LuaValue::Number(float) if float.is_infinite() => unsupported("infinite"),
            LuaValue::Number(float) => Ok(Number::from_f64(*float).map_or(Value::Null, Value::Number)),
            LuaValue::String(text) => match text.to_str() {
                Ok(text) => Ok(Value::String(text.to_string())),
                Err(_) => unsupported("not valid UTF-8"),
            },
            LuaValue::Table(_) if path.len() >= MAX_DEPTH => {
                let start: Vec<String> = path.iter().take(5).cloned().collect();
                Err(format!(
                    "{}… is nested deeper than {MAX_DEPTH} levels; check for a table that contains itself",
                    format_path(&start)
                ))
            }
            LuaValue::Table(table) => self.convert_table(table, path),
            other => unsupported(&format!("a {}", other.type_name())),
        }
    }

    fn convert_table(&self, convert_table: &Table, path: &mut Vec<String>) -> Result<Value, String> {
        let metatable = convert_table.metatable();
        let is_object = metatable.as_ref() == Some(&self.object);
        if let Some(length) = list_length(convert_table).filter(|_| !is_object) {
            if length == 0 && metatable.as_ref() == Some(&self.empty_object) {
                return Ok(Value::Object(Map::new()));
            }
            let mut items = vec![Value::Null; length];
            for (i, item) in items.iter_mut().enumerate() {
                let value = convert_table.raw_get(i + 1).map_err(|e| e.to_string())?;
                path.push((i + 1).to_string());
                *item = self.convert(&value, path)?;
                path.pop();
            }
            return Ok(Value::Array(items));
        }
        let mut items = Map::new();
        for pair in convert_table.pairs::<LuaValue, LuaValue>() {
            let (key, value) = pair.map_err(|e| e.to_string())?;
            path.push(key_to_string(&key).ok_or_else(|| {
                format!(
                    "{} has a key of type {}, which cannot be converted to JSON; use strings as keys",
                    format_path(path),
                    key.type_name()
                )
            })?);
            let value = self.convert(&value, path)?;
            items.insert(path.pop().unwrap_or_default(), value);
        }
        Ok(Value::Object(items))
    }
}

/// Returns the length of the JSON array that represents `table`, or `None` if the table must become an
/// object. A table is an array if all its keys are positive integers with few gaps between them. An empty
/// table has length 0.
fn list_length(table: &Table) -> Option<usize> {
    let (mut count, mut largest) = (0, 0);
    for pair in table.pairs::<LuaValue, LuaValue>() {
        let Ok((LuaValue::Integer(key @ 1..), _)) = pair else {
            return None;
        };
        count += 1;
        largest = largest.max(usize::try_from(key).ok()?);
    }
    (largest <= 2 * count + 8).then_some(largest)
}

fn key_to_string(key: &LuaValue) -> Option<String> {
    match key {
        LuaValue::String(text) => Some(text.to_str().ok()?.to_string()),
        LuaValue::Integer(integer) => Some(integer.to_string()),
        LuaValue::Number(float) => Some(canonical::format_float(*float)),
        LuaValue::Boolean(value) => Some(value.to_string()),
        _ => None,
    }
}

fn format_path(path: &[String]) -> String {
    match path {
        [] => "the value".into(),
        path => path.join("."),
    }
}
