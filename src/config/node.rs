//! A schema-less YAML tree for third-party file formats.
//!
//! Every value carries its source location. Aliases, merges and includes are already resolved.

use quire::ast::{Ast, ScalarKind, Tag};

use super::problem::Problems;
use super::source::{Place, Sources, START};
use super::Document;

/// A YAML value with its tag and source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Source location of the value. For a mapping entry, the location of its key.
    pub place: Place,
    /// The YAML tag without the leading `!`.
    pub tag: Option<String>,
    pub content: Content,
}

/// The content of a YAML node. Scalars, including numbers, are kept as strings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A null or empty value.
    Null,
    /// A scalar.
    Text {
        text: String,
        /// Whether the scalar is quoted and therefore cannot be a number or a boolean.
        quoted: bool,
    },
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, with its entries in source order.
    Map(Vec<(String, Node)>),
}

#[cfg(test)]
impl Node {
    /// Returns the text of a scalar, or `None` for other nodes.
    pub fn text(&self) -> Option<&str> {
        match &self.content {
            Content::Text { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Returns the items of a sequence, or an empty slice for other nodes.
    pub fn list(&self) -> &[Node] {
        match &self.content {
            Content::List(items) => items,
            _ => &[],
        }
    }

    /// Returns the entries of a mapping, or an empty slice for other nodes.
    pub fn entries(&self) -> &[(String, Node)] {
        match &self.content {
            Content::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the value of `key` in a mapping.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entries()
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, node)| node)
    }
}

impl Document {
    /// Converts the document into a schema-less tree. An empty document becomes null. Fails if the document
    /// has syntax errors.
    pub fn into_node(self) -> Result<(Node, Sources), Problems> {
        let (tree, problems) = self.into_parts();
        match tree {
            Some(tree) if problems.list.is_empty() => {
                let place = problems.sources.place(&tree.pos());
                Ok((node(&tree, place, &problems.sources), problems.sources))
            }
            None if problems.list.is_empty() => {
                let nothing = Node {
                    place: START,
                    tag: None,
                    content: Content::Null,
                };
                Ok((nothing, problems.sources))
            }
            _ => Err(problems),
        }
    }
}

/// Converts `ast` recursively. The recursion is bounded by the depth limit of the YAML guard.
fn node(ast: &Ast, place: Place, sources: &Sources) -> Node {
    let own = sources.place(&ast.pos());
    let content = match ast {
        Ast::Map(_, _, map) => {
            let entry = |(key, value): (&String, &Ast)| {
                let at = sources.key_place(key, own, sources.place(&value.pos()));
                (key.clone(), node(value, at, sources))
            };
            let mut entries: Vec<_> = map.iter().map(entry).collect();
            entries.sort_by_key(|(_, node)| node.place);
            Content::Map(entries)
        }
        Ast::Seq(_, _, items) => {
            let item = |item: &Ast| node(item, sources.settle(sources.place(&item.pos())), sources);
            Content::List(items.iter().map(item).collect())
        }
        Ast::Scalar(_, _, kind, text) => Content::Text {
            text: text.clone(),
            quoted: matches!(kind, ScalarKind::Quoted),
        },
        Ast::Null(..) => Content::Null,
    };
    Node {
        place,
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
    fn order_places_and_merges() {
        let text = "x-base: &base\n  image: a\nservices:\n  web:\n    <<: *base\n    ports: [80, \"81\"]\n  db:\n    image: b\nvolumes:\n  data:\n";
        let (node, _) = Document::parse("c", text).into_node().unwrap();
        let names =
            |node: &Node| -> Vec<String> { node.entries().iter().map(|(name, _)| name.clone()).collect() };
        assert_eq!(names(&node), ["x-base", "services", "volumes"]);
        let services = node.get("services").unwrap();
        assert_eq!(names(services), ["web", "db"]);
        let web = services.get("web").unwrap();
        assert_eq!(web.get("image").unwrap().text(), Some("a"));
        let ports = web.get("ports").unwrap();
        assert_eq!((ports.place.line, ports.place.column), (6, 5));
        let quoted = |node: &Node| matches!(node.content, Content::Text { quoted: true, .. });
        assert!(!quoted(&ports.list()[0]) && quoted(&ports.list()[1]));
        assert_eq!(
            node.get("volumes").unwrap().get("data").unwrap().content,
            Content::Null
        );
        assert!(Document::parse("c", "a: [").into_node().is_err());
        assert_eq!(
            Document::parse("c", "").into_node().unwrap().0.content,
            Content::Null
        );
    }
}
