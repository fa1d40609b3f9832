//! The Trimmer dialect: text with `{{ values }}`, lines `## statement`, and `### comments` or
//! `{# comments #}`.
//!
//! | written | meaning |
//! | --- | --- |
//! | `{{ a.b["c"][0] or "none" }}` | a value; `x \| name` sends it through a validator or filter |
//! | `{{- x -}}`, `{{+ x +}}` | without the blanks beside it; with a single one |
//! | `## if x`, `## elif y`, `## else`, `## endif` | conditions; null, 0, and what is empty or undefined do not hold |
//! | `## for x in list`, `## for k, v in object`, `## endfor` | loops, objects in the order of keys; `## skip if x` may follow |
//! | `## let x = y` | a name until the end of the block |
//! | `a, ##` | joins the line with the next one by a single blank |
//! | `## syntax: indent`, `## syntax: oneline` | first lines: no indentation of blocks; all in one line |
//! | `## validate NAME: REGEX`, `## filter NAME: builtin.…` | first lines: checks by name; `default` for values without one |
//!
//! A missing attribute is undefined, and prints nothing; a missing variable is an error, so that a slip of
//! the pen does not become an empty configuration. A template can neither read files nor run for ever: it
//! prints at most 16 MiB and a million pieces.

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

/// Variables of templates, by name.
#[derive(Debug, Clone, Default)]
pub struct Variables(Object);

impl Variables {
    /// From an object of JSON.
    pub fn new(json: &serde_json::Map<String, serde_json::Value>) -> Variables {
        let own = |(name, value): (&String, &serde_json::Value)| (name.clone(), Value::from_json(value));
        Variables(json.iter().map(own).collect())
    }
}

/// A template that has been read.
#[derive(Debug)]
pub struct Template {
    name: String,
    text: String,
    header: Header,
    nodes: Vec<Node>,
}

impl Template {
    /// Reads a template. `name` stands for it in messages.
    ///
    /// Errors: the first mistake, with its place.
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

    /// Prints the template with these variables.
    ///
    /// Errors, with their place: a variable is missing, a value is of the wrong kind or does not pass its
    /// validator, the text exceeds 16 MiB.
    pub fn render(&self, variables: &Variables) -> Result<String, Problems> {
        let rendered = renderer::render(&self.header, &self.nodes, &variables.0);
        rendered.map_err(|fault| problem(&self.name, &self.text, fault))
    }
}

/// As mistakes in configuration files are shown.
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
