//! Executes a query plan and serializes the selected fields as JSON, in query order.

use std::fmt::Write;

use serde_json::Value as Json;

use super::plan::{Asked, Plan};
use super::schema::Schema;
use super::{Problem, Source};

/// Maximum response size. This is several times the size of the process list of a large host.
const LONGEST: usize = 32 << 20;

/// Returns the JSON text of the response's `data` member. Fails if the response is too large.
pub fn answer(schema: &Schema, plan: &Plan, source: &dyn Source) -> Result<String, Problem> {
    let mut writer = Writer {
        schema,
        source,
        out: String::new(),
    };
    writer.parts(&plan.fields, plan.root, |writer, asked| {
        let argument = || asked.arguments["name"].as_str().unwrap_or_default();
        match &*asked.name {
            "__schema" => writer.value(asked, schema.description()),
            "__type" => writer.value(asked, schema.described(argument()).unwrap_or(&Json::Null)),
            _ => writer.value(asked, &source.field(asked)),
        }
    })?;
    Ok(writer.out)
}

struct Writer<'a> {
    schema: &'a Schema,
    source: &'a dyn Source,
    out: String,
}

impl Writer<'_> {
    fn parts(
        &mut self,
        parts: &[Asked],
        kind: &str,
        mut value: impl FnMut(&mut Self, &Asked) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        for (index, part) in parts.iter().enumerate() {
            // GraphQL names never need JSON escaping.
            let before = if index == 0 { '{' } else { ',' };
            let _ = write!(self.out, "{before}\"{}\":", part.key);
            match &*part.name {
                "__typename" => drop(write!(self.out, "\"{kind}\"")),
                _ => value(self, part)?,
            }
        }
        self.out.push_str(if parts.is_empty() { "{}" } else { "}" });
        Ok(())
    }

    fn value(&mut self, asked: &Asked, value: &Json) -> Result<(), Problem> {
        if self.out.len() > LONGEST {
            let limit = LONGEST >> 20;
            return Err(format!("the response is larger than {limit} MiB; request fewer fields").into());
        }
        match value {
            Json::Array(all) if !asked.parts.is_empty() || !asked.arguments.is_null() => {
                let is_ours = asked.kind.starts_with("__");
                let filtered = !asked.arguments.is_null() && !is_ours;
                self.out.push('[');
                let mut before = "";
                for one in all {
                    if filtered && !self.source.keeps(one, &asked.arguments) {
                        continue;
                    }
                    self.out.push_str(before);
                    before = ",";
                    self.value(asked, one)?;
                }
                self.out.push(']');
                Ok(())
            }
            Json::Object(_) if !asked.parts.is_empty() => {
                let value = self.whole(asked, value);
                self.parts(&asked.parts, asked.kind, |writer, part| {
                    writer.value(part, value.get(&part.name).unwrap_or(&Json::Null))
                })
            }
            value => {
                let _ = write!(self.out, "{value}");
                Ok(())
            }
        }
    }

    /// Replaces a reference to a `__Type` with its full description. Types refer to each other cyclically, so
    /// each type is looked up only when the query reaches it.
    fn whole<'b>(&self, asked: &Asked, value: &'b Json) -> &'b Json
    where
        Self: 'b,
    {
        match asked.kind {
            "__Type" => value["name"]
                .as_str()
                .and_then(|name| self.schema.described(name))
                .unwrap_or(value),
            _ => value,
        }
    }
}
