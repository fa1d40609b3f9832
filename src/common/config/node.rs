//! A schema-less YAML tree for third-party file formats.
//!
//! Every value carries its source location. Aliases, merges and includes are already resolved.

use std::collections::BTreeMap;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};

use super::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use super::source::{ConfigSourceLocation, ConfigSourceMap, FILE_START};
use super::YamlDocument;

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

#[cfg(test)]
impl LocatedYamlNode {
    /// Returns the text of a scalar, or `None` for other nodes.
    pub fn text(&self) -> Option<&str> {
        match &self.content {
            YamlNodeContent::Text { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Returns the items of a sequence, or an empty slice for other nodes.
    pub fn list(&self) -> &[LocatedYamlNode] {
        match &self.content {
            YamlNodeContent::List(items) => items,
            _ => &[],
        }
    }

    /// Returns the entries of a mapping, or an empty slice for other nodes.
    pub fn entries(&self) -> &[(String, LocatedYamlNode)] {
        match &self.content {
            YamlNodeContent::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the value of `key` in a mapping.
    pub fn get(&self, key: &str) -> Option<&LocatedYamlNode> {
        self.entries()
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, node)| node)
    }
}

impl YamlDocument {
    /// Converts the document into a schema-less tree. An empty document becomes null. Fails if the document
    /// has syntax errors.
    pub fn into_node(self) -> Result<(LocatedYamlNode, ConfigSourceMap), ConfigDiagnosticList> {
        let (tree, problems) = self.into_parts();
        match tree {
            Some(tree) if problems.list.is_empty() => {
                let location = problems.sources.location(&tree.pos());
                Ok((convert_node(&tree, location, &problems.sources), problems.sources))
            }
            None if problems.list.is_empty() => {
                let null_node = LocatedYamlNode {
                    location: FILE_START,
                    tag: None,
                    content: YamlNodeContent::Null,
                };
                Ok((null_node, problems.sources))
            }
            _ => Err(problems),
        }
    }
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

/// Converts `ast` into a located node, recursively. The recursion is bounded, because the `guard` module
/// limits the nesting depth of a document.
fn convert_node(ast: &Ast, location: ConfigSourceLocation, sources: &ConfigSourceMap) -> LocatedYamlNode {
    let node_location = sources.location(&ast.pos());
    let content = match ast {
        Ast::Map(_, _, map) => {
            let entry = |(key, value): (&String, &Ast)| {
                let key_location = sources.key_location(key, node_location, sources.location(&value.pos()));
                (key.clone(), convert_node(value, key_location, sources))
            };
            let mut entries: Vec<_> = map.iter().map(entry).collect();
            entries.sort_by_key(|(_, node)| node.location);
            YamlNodeContent::Map(entries)
        }
        Ast::Seq(_, _, items) => {
            let item = |item: &Ast| {
                convert_node(
                    item,
                    sources.skip_whitespace(sources.location(&item.pos())),
                    sources,
                )
            };
            YamlNodeContent::List(items.iter().map(item).collect())
        }
        Ast::Scalar(_, _, kind, text) => YamlNodeContent::Text {
            text: text.clone(),
            quoted: matches!(kind, ScalarKind::Quoted),
        },
        Ast::Null(..) => YamlNodeContent::Null,
    };
    LocatedYamlNode {
        location,
        tag: match ast.tag() {
            Tag::LocalTag(tag) => Some(tag.clone()),
            _ => None,
        },
        content,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_order_and_locations_and_resolves_merges() {
        let text = "x-base: &base\n  image: a\nservices:\n  web:\n    <<: *base\n    ports: [80, \"81\"]\n  db:\n    image: b\nvolumes:\n  data:\n";
        let (node, _) = YamlDocument::parse("c", text).into_node().unwrap();
        let names = |node: &LocatedYamlNode| -> Vec<String> {
            node.entries().iter().map(|(name, _)| name.clone()).collect()
        };
        assert_eq!(names(&node), ["x-base", "services", "volumes"]);
        let services = node.get("services").unwrap();
        assert_eq!(names(services), ["web", "db"]);
        let web = services.get("web").unwrap();
        assert_eq!(web.get("image").unwrap().text(), Some("a"));
        let ports = web.get("ports").unwrap();
        assert_eq!((ports.location.line, ports.location.column), (6, 5));
        let quoted =
            |node: &LocatedYamlNode| matches!(node.content, YamlNodeContent::Text { quoted: true, .. });
        assert!(!quoted(&ports.list()[0]) && quoted(&ports.list()[1]));
        assert_eq!(
            node.get("volumes").unwrap().get("data").unwrap().content,
            YamlNodeContent::Null
        );
        assert!(YamlDocument::parse("c", "a: [").into_node().is_err());
        assert_eq!(
            YamlDocument::parse("c", "").into_node().unwrap().0.content,
            YamlNodeContent::Null
        );
    }
}
