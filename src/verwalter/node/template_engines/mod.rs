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
//! not produce an empty configuration. A template cannot read files or run forever. Its output is limited to
//! 16 MiB, and one render may evaluate at most one million syntax nodes and loop iterations.

mod cursor;
pub mod directory;
mod engines;
mod expression;
mod filters;
mod header;
mod indent;
mod jinja;
mod parser;
mod renderer;
mod string_methods;
#[cfg(test)]
mod tests;
mod value;
mod writer;

use common::config::problem::ConfigErrorStage;
use common::config::source::{ConfigSourceLocation, ConfigSourceMap, ConfigSourceText};
use common::config::{ConfigDiagnostic, ConfigDiagnosticList};

use self::cursor::TrimmerTemplateError;
use self::header::{TemplateHeader, TemplateWhitespaceMode};
use self::parser::TemplateSyntaxNode;
use self::value::{TemplateValue, TemplateValueMap};

pub use self::engines::TemplateDirRenderer;

/// The variables for a template in the Trimmer template language, by name.
#[derive(Debug, Clone, Default)]
pub struct TrimmerVariables(TemplateValueMap);

impl TrimmerVariables {
    /// Converts a JSON object to template variables.
    pub fn new(json: &serde_json::Map<String, serde_json::Value>) -> TrimmerVariables {
        let convert_entry =
            |(name, value): (&String, &serde_json::Value)| (name.clone(), TemplateValue::from_json(value));
        TrimmerVariables(json.iter().map(convert_entry).collect())
    }
}

/// A parsed Trimmer template.
#[derive(Debug)]
pub struct TrimmerTemplate {
    name: String,
    text: String,
    header: TemplateHeader,
    nodes: Vec<TemplateSyntaxNode>,
}

impl TrimmerTemplate {
    /// Parses a template. `name` identifies the template in error messages.
    ///
    /// Fails with the first syntax error and its position.
    pub fn parse(name: &str, text: &str) -> Result<TrimmerTemplate, ConfigDiagnosticList> {
        let parsed = parser::parse(text).and_then(|(header, mut nodes)| {
            if header.syntax == TemplateWhitespaceMode::Indent {
                indent::dedent(&mut nodes)?;
            }
            Ok((header, nodes))
        });
        let (header, nodes) = parsed.map_err(|error| to_diagnostics(name, text, error))?;
        Ok(TrimmerTemplate {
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
    pub fn render(&self, variables: &TrimmerVariables) -> Result<String, ConfigDiagnosticList> {
        let rendered = renderer::render(&self.header, &self.nodes, &variables.0);
        rendered.map_err(|error| to_diagnostics(&self.name, &self.text, error))
    }
}

/// Converts a template error to the diagnostic format that is used for configuration files.
fn to_diagnostics(name: &str, text: &str, error: TrimmerTemplateError) -> ConfigDiagnosticList {
    let source = ConfigSourceText {
        name: name.to_string(),
        base: None,
        text: text.to_string(),
        shifts: Vec::new(),
        checkpoints: Default::default(),
    };
    let (line, column) = source.line_column(error.offset);
    let mut sources = ConfigSourceMap::default();
    let location = ConfigSourceLocation {
        source: sources.add(source),
        line,
        column,
    };
    ConfigDiagnosticList {
        sources,
        list: vec![ConfigDiagnostic::new(
            ConfigErrorStage::Consistency { error: true },
            location,
            error.message,
        )],
    }
}
