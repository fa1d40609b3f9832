//! Executes a query plan and serializes the selected fields as JSON, in query order.

use std::fmt::Write;

use serde_json::Value as Json;

use super::plan::{GraphqlQueryPlan, SelectedGraphqlField};
use super::schema::GraphqlSchema;
use super::{GraphqlError, GraphqlFieldResolver};

/// Maximum response size. This is several times the size of the process list of a large host.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Returns the JSON text of the response's `data` member. Fails if the response is too large.
pub fn execute_plan(
    schema: &GraphqlSchema,
    plan: &GraphqlQueryPlan,
    source: &dyn GraphqlFieldResolver,
) -> Result<String, GraphqlError> {
    let mut writer = GraphqlResponseWriter {
        schema,
        source,
        out: String::new(),
    };
    writer.write_object(&plan.fields, plan.root, |writer, selected| {
        let argument = || selected.arguments["name"].as_str().unwrap_or_default();
        match &*selected.name {
            "__schema" => writer.write_value(selected, schema.description()),
            "__type" => writer.write_value(
                selected,
                schema.type_description(argument()).unwrap_or(&Json::Null),
            ),
            _ => writer.write_value(selected, &source.resolve(selected)),
        }
    })?;
    Ok(writer.out)
}

struct GraphqlResponseWriter<'a> {
    schema: &'a GraphqlSchema,
    source: &'a dyn GraphqlFieldResolver,
    out: String,
}

impl GraphqlResponseWriter<'_> {
    fn write_object(
        &mut self,
        fields: &[SelectedGraphqlField],
        type_name: &str,
        mut write_field: impl FnMut(&mut Self, &SelectedGraphqlField) -> Result<(), GraphqlError>,
    ) -> Result<(), GraphqlError> {
        for (index, field) in fields.iter().enumerate() {
            // GraphQL names never need JSON escaping.
            let separator = if index == 0 { '{' } else { ',' };
            let _ = write!(self.out, "{separator}\"{}\":", field.key);
            match &*field.name {
                "__typename" => drop(write!(self.out, "\"{type_name}\"")),
                _ => write_field(self, field)?,
            }
        }
        self.out.push_str(if fields.is_empty() { "{}" } else { "}" });
        Ok(())
    }

    fn write_value(
        &mut self,
        selected: &SelectedGraphqlField,
        write_value: &Json,
    ) -> Result<(), GraphqlError> {
        if self.out.len() > MAX_RESPONSE_BYTES {
            let limit = MAX_RESPONSE_BYTES >> 20;
            return Err(format!("the response is larger than {limit} MiB; request fewer fields").into());
        }
        match write_value {
            Json::Array(items) if !selected.subfields.is_empty() || !selected.arguments.is_null() => {
                let is_introspection = selected.type_name.starts_with("__");
                let filtered = !selected.arguments.is_null() && !is_introspection;
                self.out.push('[');
                let mut separator = "";
                for item in items {
                    if filtered && !self.source.matches_filter(item, &selected.arguments) {
                        continue;
                    }
                    self.out.push_str(separator);
                    separator = ",";
                    self.write_value(selected, item)?;
                }
                self.out.push(']');
                Ok(())
            }
            Json::Object(_) if !selected.subfields.is_empty() => {
                let write_value = self.expand_type_reference(selected, write_value);
                self.write_object(&selected.subfields, selected.type_name, |writer, field| {
                    writer.write_value(field, write_value.get(&field.name).unwrap_or(&Json::Null))
                })
            }
            write_value => {
                let _ = write!(self.out, "{write_value}");
                Ok(())
            }
        }
    }

    /// For introspection queries, replaces a reference to a `__Type` with the full description of that type.
    /// Types refer to each other cyclically, so each type is expanded only when the query reaches it.
    fn expand_type_reference<'b>(&self, selected: &SelectedGraphqlField, value: &'b Json) -> &'b Json
    where
        Self: 'b,
    {
        match selected.type_name {
            "__Type" => value["name"]
                .as_str()
                .and_then(|name| self.schema.type_description(name))
                .unwrap_or(value),
            _ => value,
        }
    }
}
