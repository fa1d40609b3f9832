//! A YAML tree that a program builds in order to validate it like a file. Every value carries its source location.

use std::collections::BTreeMap;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};

use super::problem::{ConfigDiagnostic, ConfigErrorStage};
use super::source::{ConfigSourceLocation, ConfigSourceMap};

/// A YAML value with its tag and source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedYamlNode {
    /// Source location of the value. For a mapping entry, the location of its key.
    pub location: ConfigSourceLocation,
    /// The YAML tag without the leading `!`.
    pub tag: Option<String>,
    pub content: YamlNodeContent,
}

/// The content of a YAML node. Scalars, including numbers, are kept as strings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum YamlNodeContent {
    /// A null or empty value.
    Null,
    /// A scalar.
    Text {
        text: String,
        /// Whether the scalar is quoted and therefore cannot be a number or a boolean.
        quoted: bool,
    },
    /// A sequence.
    List(Vec<LocatedYamlNode>),
    /// A mapping, with its entries in source order.
    Map(Vec<(String, LocatedYamlNode)>),
}

/// Converts `node` into the parser's tree. A key that occurs twice in a mapping is added to `problems`.
pub(super) fn to_ast(node: LocatedYamlNode, problems: &mut Vec<ConfigDiagnostic>) -> Ast {
    let pos = quire::Pos {
        filename: ConfigSourceMap::parser_file_name(node.location.source),
        line: node.location.line,
        line_offset: node.location.column,
        indent: 0,
        line_start: false,
        offset: 0,
    };
    let tag = node.tag.map_or(Tag::NonSpecific, Tag::LocalTag);
    match node.content {
        YamlNodeContent::Null => Ast::Null(pos, tag, NullKind::Explicit),
        YamlNodeContent::Text { text, quoted: true } => Ast::Scalar(pos, tag, ScalarKind::Quoted, text),
        YamlNodeContent::Text { text, quoted: false } => Ast::Scalar(pos, tag, ScalarKind::Plain, text),
        YamlNodeContent::List(items) => Ast::Seq(
            pos,
            tag,
            items.into_iter().map(|item| to_ast(item, problems)).collect(),
        ),
        YamlNodeContent::Map(entries) => {
            let mut map = BTreeMap::new();
            for (key, value) in entries {
                if map.contains_key(&key) {
                    let text = format!("{key:?} is defined twice; remove one of the definitions");
                    problems.push(ConfigDiagnostic::new(
                        ConfigErrorStage::Preprocess,
                        value.location,
                        text,
                    ));
                }
                map.insert(key, to_ast(value, problems));
            }
            Ast::Map(pos, tag, map)
        }
    }
}
