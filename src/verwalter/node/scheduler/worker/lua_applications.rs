//! Makes the release state machine callable from the previous Lua placer, for `comparison_tests`.

use mlua::{Function, Lua, Value as LuaValue};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use verwalter_decisions::releases;
use verwalter_decisions::releases::placement::{PlacementRequest, ServicePlacement};

use super::lua_json::JsonObjectMetatables;

/// One call from Lua, with the Lua function that places a service.
pub struct ApplicationStepCall<'a> {
    pub lua: &'a Lua,
    pub metatables: &'a JsonObjectMetatables,
    pub place: Function,
}

impl ApplicationStepCall<'_> {
    pub fn run(&self, input: &LuaValue) -> Result<LuaValue, String> {
        let mut output = json!(releases::step(&self.decode(input)?, &mut |request| self
            .place(request)
            .unwrap())?);
        remove_fields(&mut output, |value| value.is_null() || *value == false);
        // The public parts of a schedule have no empty tables. The Lua caller iterates over those of the other parts.
        let is_empty = |value: &Value| {
            is_empty_array(value) || value.as_object().is_some_and(|fields| fields.is_empty())
        };
        for key in ["variables", "network", "status", "watch"] {
            remove_fields(&mut output[key], is_empty);
        }
        for (_, role) in output["roles"].as_object_mut().into_iter().flatten() {
            remove_fields(role, is_empty);
        }
        self.metatables
            .to_lua(self.lua, &output)
            .map_err(|e| e.to_string())
    }

    fn decode<T: DeserializeOwned>(&self, value: &LuaValue) -> Result<T, String> {
        let mut value = self.metatables.to_json(value)?;
        // An empty Lua table becomes an array even where it means a map.
        remove_fields(&mut value, is_empty_array);
        serde_json::from_value(value).map_err(|e| {
            format!("invalid scheduler input: {e}; run the same version of verwalter on all nodes")
        })
    }
}

impl ApplicationStepCall<'_> {
    fn place(&self, request: &PlacementRequest) -> Result<ServicePlacement, String> {
        let request = self.metatables.to_lua(self.lua, &json!(request));
        let placement = request.and_then(|request| self.place.call(request));
        self.decode(&placement.map_err(|e| e.to_string())?)
    }
}

fn is_empty_array(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

fn remove_fields(value: &mut Value, is_unwanted: fn(&Value) -> bool) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| {
            remove_fields(field, is_unwanted);
            !is_unwanted(field)
        });
    }
}
