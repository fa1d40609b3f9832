//! The value tree of a Compose configuration, with variable interpolation and merging of multiple files.
//! Every value records its source line.

use std::rc::Rc;

use crate::config::node::{Content, Node};
use crate::config::source::Sources;
use crate::vagga::import::interpolate::{fill, Variables};
use crate::vagga::import::Note;

/// A YAML value from a Compose file, with its source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Source location as `FILE:LINE`.
    pub at: Rc<str>,
    /// The YAML tag. `reset` and `override` control how the value is merged.
    pub tag: Option<String>,
    pub value: Value,
}

/// The content of a YAML node in a Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Null,
    /// A scalar.
    Text(String),
    /// A sequence.
    List(Vec<Item>),
    /// A mapping, in source order.
    Map(Vec<(String, Item)>),
}

/// Substitutes variables in a Compose file, and records the variables used and any warnings.
pub struct Filler<'a> {
    /// The variables that are available for substitution.
    pub variables: &'a dyn Variables,
    /// Names of the variables that were substituted.
    pub used: Vec<String>,
    /// Warnings about unset variables and stray `$` characters.
    pub notes: Vec<Note>,
}

impl Filler<'_> {
    /// Converts a parsed YAML node, substituting variables in all scalars.
    ///
    /// Errors have the form `FILE:LINE: REASON`.
    pub fn item(&mut self, node: &Node, sources: &Sources) -> Result<Item, String> {
        let name = sources
            .get(node.place.source)
            .map_or("", |source| source.name.as_str());
        let at: Rc<str> = format!("{name}:{}", node.place.line).into();
        let budget = self.variables.budget();
        let spend = |bytes| budget.spend(bytes).map_err(|why| format!("{at}: {why}"));
        spend(size_of::<Item>())?;
        let value = match &node.content {
            Content::Null => Value::Null,
            Content::Text { text, .. } => {
                spend(text.len())?;
                let filled = fill(text, self.variables).map_err(|why| format!("{at}: {why}"))?;
                if filled.odd {
                    let text = "a single `$` was kept as a literal character; Compose expects `$$`";
                    self.notes.push(Note::new(&at, text));
                }
                for name in filled.unset {
                    let text =
                        format!("the variable {name} is not set and was replaced with an empty string");
                    if self.notes.iter().all(|note| note.text != text) {
                        self.notes.push(Note::new(&at, text));
                    }
                }
                for name in filled.used {
                    if !self.used.contains(&name) {
                        self.used.push(name);
                    }
                }
                Value::Text(filled.text)
            }
            Content::List(items) => Value::List(
                items
                    .iter()
                    .map(|item| self.item(item, sources))
                    .collect::<Result<_, _>>()?,
            ),
            Content::Map(entries) => {
                let entry = |(key, node): &(String, Node)| Ok((key.clone(), self.item(node, sources)?));
                Value::Map(entries.iter().map(entry).collect::<Result<_, String>>()?)
            }
        };
        Ok(Item {
            at,
            tag: node.tag.clone(),
            value,
        })
    }
}

/// Keys whose sequences are replaced, not appended to, when files are merged.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];
/// Keys that accept either a mapping or a sequence of `NAME=VALUE` strings.
const PAIRS: [&str; 4] = ["environment", "args", "labels", "extra_hosts"];

impl Item {
    /// Creates a scalar node.
    pub fn of_text(at: &Rc<str>, text: &str) -> Item {
        Item {
            at: at.clone(),
            tag: None,
            value: Value::Text(text.into()),
        }
    }

    /// Creates an empty mapping node.
    pub fn of_map(at: &Rc<str>) -> Item {
        Item {
            at: at.clone(),
            tag: None,
            value: Value::Map(Vec::new()),
        }
    }

    /// Returns the approximate memory use in bytes, including all descendants.
    pub fn size(&self) -> usize {
        let content = match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len(),
            Value::List(items) => items.iter().map(Item::size).sum(),
            Value::Map(entries) => entries.iter().map(|(key, item)| key.len() + item.size()).sum(),
        };
        size_of::<Item>() + content
    }

    /// Returns the text if this node is a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the elements of a sequence. Null has no elements, and any other value is its own single
    /// element.
    pub fn list(&self) -> Vec<&Item> {
        match &self.value {
            Value::List(items) => items.iter().collect(),
            Value::Null => Vec::new(),
            _ => vec![self],
        }
    }

    /// Returns the entries of a mapping, or an empty slice for other values.
    pub fn entries(&self) -> &[(String, Item)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the value of `key` in a mapping.
    pub fn get(&self, key: &str) -> Option<&Item> {
        self.entries()
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, item)| item)
    }

    /// Returns a mutable reference to the value of `key` in a mapping.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Item> {
        match &mut self.value {
            Value::Map(entries) => entries
                .iter_mut()
                .find(|(name, _)| name == key)
                .map(|(_, item)| item),
            _ => None,
        }
    }

    /// Returns mutable references to the values of a mapping.
    pub fn values_mut(&mut self) -> Vec<&mut Item> {
        match &mut self.value {
            Value::Map(entries) => entries.iter_mut().map(|(_, item)| item).collect(),
            _ => Vec::new(),
        }
    }

    /// Like [`Self::list`], but returns mutable references.
    pub fn list_mut(&mut self) -> Vec<&mut Item> {
        match self.value {
            Value::Null => Vec::new(),
            Value::List(ref mut items) => items.iter_mut().collect(),
            _ => vec![self],
        }
    }

    /// Removes `key` from a mapping.
    pub fn remove(&mut self, key: &str) {
        if let Value::Map(entries) = &mut self.value {
            entries.retain(|(name, _)| name != key);
        }
    }

    /// Returns the value of `key` in a mapping if it is a scalar.
    pub fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    /// Returns `true` for the scalars `true`, `yes` and `on`, ignoring case.
    pub fn is_true(&self) -> bool {
        self.text()
            .is_some_and(|text| ["true", "yes", "on"].contains(&text.to_ascii_lowercase().as_str()))
    }

    /// Returns the name, value and node of each entry, which may be written as `NAME: VALUE`, `[NAME=VALUE]`
    /// or `[NAME]`.
    pub fn pairs(&self) -> Vec<(String, Option<String>, &Item)> {
        let text = |item: &Item| item.text().map(str::to_string);
        match &self.value {
            Value::Map(entries) => entries
                .iter()
                .map(|(name, item)| (name.clone(), text(item), item))
                .collect(),
            _ => {
                let pair = |item: &'_ Item| {
                    let text = item.text().unwrap_or_default();
                    match text.split_once('=') {
                        Some((name, value)) => (name.to_string(), Some(value.to_string())),
                        None => (text.to_string(), None),
                    }
                };
                self.list()
                    .into_iter()
                    .map(|item| (pair(item).0, pair(item).1, item))
                    .collect()
            }
        }
    }

    /// Merges `overlay` into this node by Compose's rules. `key` is the mapping key of this node and selects
    /// the rule.
    pub fn lay(&mut self, key: &str, over: Item) {
        match (&mut self.value, over.value) {
            _ if over.tag.as_deref() == Some("reset") => self.value = Value::Null,
            (own, value) if over.tag.as_deref() == Some("override") => *own = value,
            (Value::Map(own), Value::Map(entries)) => {
                for (name, item) in entries {
                    match own.iter_mut().find(|(known, _)| *known == name) {
                        Some((_, known)) => known.lay(&name, item),
                        None => own.push((name, item)),
                    }
                }
                return;
            }
            (Value::List(own), Value::List(items)) if !REPLACED.contains(&key) => {
                for item in items {
                    let same = identity(key, &item);
                    own.retain(|known| same.is_none() || identity(key, known) != same);
                    own.push(item);
                }
                return;
            }
            (own @ (Value::Map(_) | Value::List(_)), value @ (Value::Map(_) | Value::List(_)))
                if PAIRS.contains(&key) =>
            {
                let (mut below, above) = (as_map(own), as_map(&value));
                let mut item = Item {
                    at: over.at,
                    tag: None,
                    value: Value::Null,
                };
                std::mem::swap(&mut item.value, &mut below);
                item.lay(
                    key,
                    Item {
                        value: above,
                        ..item.clone()
                    },
                );
                *own = item.value;
                return;
            }
            (own, value) => *own = value,
        }
        self.at = over.at;
    }
}

/// Returns the key by which a sequence element replaces an earlier one in a merge: the name for variables,
/// the mount point for volumes and the text for others.
fn identity(key: &str, item: &Item) -> Option<String> {
    let text = item.text();
    match key {
        _ if PAIRS.contains(&key) => Some(text?.split('=').next()?.to_string()),
        "volumes" => match text {
            Some(text) => {
                let parts: Vec<&str> = text.split(':').collect();
                parts.get(1).or(parts.first()).map(ToString::to_string)
            }
            None => item.text_of("target").map(str::to_string),
        },
        _ => text.map(str::to_string),
    }
}

fn as_map(value: &Value) -> Value {
    let Value::List(items) = value else {
        return value.clone();
    };
    let entry = |item: &Item| {
        let text = item.text().unwrap_or_default();
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Value::Text(value.into())),
            None => (text, Value::Null),
        };
        (
            name.to_string(),
            Item {
                value,
                ..item.clone()
            },
        )
    };
    Value::Map(items.iter().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Document;
    use crate::vagga::import::interpolate::VariableMap;

    fn item(text: &str) -> Item {
        let (node, sources) = Document::parse("c", text).into_node().unwrap();
        let mut filler = Filler {
            variables: &VariableMap::default(),
            used: Vec::new(),
            notes: Vec::new(),
        };
        filler.item(&node, &sources).unwrap()
    }

    #[test]
    fn files_lie_over_one_another() {
        let mut below = item("s:\n  command: [a, b]\n  ports: ['1:1']\n  volumes: ['./a:/x', './b:/y']\n  environment: [A=1, B=2]\n  image: old\n  gone: 1\n  whole: [1]\n");
        below.lay("", item("s:\n  command: [c]\n  ports: ['2:2', '1:1']\n  volumes: ['./c:/x:ro']\n  environment: {B: 3, C: 4}\n  gone: !reset null\n  whole: !override [2]\n"));
        let s = below.get("s").unwrap();
        let texts = |key: &str| -> Vec<String> {
            let all = s.get(key).unwrap().list().into_iter();
            all.map(|item| item.text().unwrap().to_string()).collect()
        };
        assert_eq!(texts("command"), ["c"]);
        assert_eq!(texts("ports"), ["2:2", "1:1"]);
        assert_eq!(texts("volumes"), ["./b:/y", "./c:/x:ro"]);
        assert_eq!(texts("whole"), ["2"]);
        assert_eq!(s.get("gone").unwrap().value, Value::Null);
        let pairs = s.get("environment").unwrap().pairs();
        let pairs: Vec<_> = pairs
            .iter()
            .map(|(name, value, _)| (name.as_str(), value.as_deref()))
            .collect();
        assert_eq!(pairs, [("A", Some("1")), ("B", Some("3")), ("C", Some("4"))]);
        assert_eq!(&*s.get("image").unwrap().at, "c:6");
    }
}
