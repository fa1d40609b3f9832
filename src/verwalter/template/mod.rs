//! The Trimmer template language: text with `{{ values }}`, `## statement` lines, and `### comments` or `{#
//! comments #}`.
//!
//! | syntax | meaning |
//! | --- | --- |
//! | `{{ a.b["c"][0] or "none" }}` | prints a value; `x \| name` applies a validator or filter |
//! | `{{- x -}}`, `{{+ x +}}` | removes the adjacent whitespace, or collapses it to one space |
//! | `## if x`, `## elif y`, `## else`, `## endif` | conditions; null, 0, empty and undefined values are false |
//! | `## for x in list`, `## for k, v in object`, `## endfor` | loops; objects iterate in key order; `## skip if x` may follow |
//! | `## let x = y` | defines a variable until the end of the block |
//! | `a, ##` | joins the line and the next one with a single space |
//! | `## syntax: indent`, `## syntax: oneline` | header: removes block indentation, or prints everything on one line |
//! | `## validate NAME: REGEX`, `## filter NAME: builtin.…` | header: defines a named validator or filter; `default` applies to values without one |
//!
//! A missing attribute is undefined and prints nothing. A missing variable is an error, so that a typo does
//! not produce an empty configuration. A template cannot read files or run forever: its output is limited to
//! 16 MiB and one million fragments.

mod cursor;
mod engines;
mod expression;
mod filters;
pub mod folder;
mod header;
mod indent;
mod jinja;
mod methods;
mod parser;
mod renderer;
#[cfg(test)]
mod tests;
mod value;
mod writer;

use self::cursor::Fault;
use self::header::{Header, Syntax};
use self::parser::Node;
use self::value::{Object, Value};
use crate::config::problem::Stage;
use crate::config::source::{Place, Source, Sources};
use crate::config::{Problem, Problems};

pub use self::engines::Templates;

/// The variables of a Trimmer template, by name.
#[derive(Debug, Clone, Default)]
pub struct Variables(Object);

impl Variables {
    /// Converts a JSON object to template variables.
    pub fn new(json: &serde_json::Map<String, serde_json::Value>) -> Variables {
        let own = |(name, value): (&String, &serde_json::Value)| (name.clone(), Value::from_json(value));
        Variables(json.iter().map(own).collect())
    }
}

/// A parsed Trimmer template.
#[derive(Debug)]
pub struct Template {
    name: String,
    text: String,
    header: Header,
    nodes: Vec<Node>,
}

impl Template {
    /// Parses a template. `name` identifies the template in error messages.
    ///
    /// Fails with the first syntax error and its position.
    pub fn parse(name: &str, text: &str) -> Result<Template, Problems> {
        let parsed = parser::parse(text).and_then(|(header, mut nodes)| {
            if header.syntax == Syntax::Indent {
                indent::remove(&mut nodes)?;
            }
            Ok((header, nodes))
        });
        let (header, nodes) = parsed.map_err(|fault| problem(name, text, fault))?;
        Ok(Template {
            name: name.to_string(),
            text: text.to_string(),
            header,
            nodes,
        })
    }

    /// Renders the template with `variables`.
    ///
    /// Fails with a source position if a variable is missing, if a value has the wrong type or fails its
    /// validator, or if the output exceeds 16 MiB.
    pub fn render(&self, variables: &Variables) -> Result<String, Problems> {
        let rendered = renderer::render(&self.header, &self.nodes, &variables.0);
        rendered.map_err(|fault| problem(&self.name, &self.text, fault))
    }
}

/// Converts a template error to the diagnostic format that is used for configuration files.
fn problem(name: &str, text: &str, fault: Fault) -> Problems {
    let source = Source {
        name: name.to_string(),
        base: None,
        text: text.to_string(),
        shifts: Vec::new(),
    };
    let (line, column) = source.line_column(fault.at);
    let mut sources = Sources::default();
    let place = Place {
        source: sources.add(source),
        line,
        column,
    };
    Problems {
        sources,
        list: vec![Problem::new(Stage::Finding { error: true }, place, fault.text)],
    }
}
