//! Compose files as one tree: variables replaced, several files laid over one another, every value with the
//! line that it comes from.

use std::rc::Rc;

use crate::config::node::{Content, Node};
use crate::config::source::Sources;
use crate::vagga::import::interpolate::{fill, Variables};
use crate::vagga::import::Note;

/// A value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// `FILE:LINE`.
    pub at: Rc<str>,
    /// `reset` or `override`: how it is laid over others.
    pub tag: Option<String>,
    /// What it is.
    pub value: Value,
}

/// Kinds of values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// Nothing.
    Null,
    /// A scalar.
    Text(String),
    /// A sequence.
    List(Vec<Item>),
    /// A mapping, in the order in which it is written.
    Map(Vec<(String, Item)>),
}

/// What replaces variables, and what is said about it.
pub struct Filler<'a> {
    /// Their values.
    pub variables: &'a dyn Variables,
    /// Names that values were found for.
    pub used: Vec<String>,
    /// What is not as it should be.
    pub notes: Vec<Note>,
}

impl Filler<'_> {
    /// The tree of a file.
    ///
    /// Errors: `FILE:LINE: WHY`.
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

/// Sequences of which the later file has the whole.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];
/// Sequences of `NAME=VALUE`, which are mappings as well.
const PAIRS: [&str; 4] = ["environment", "args", "labels", "extra_hosts"];

impl Item {
    /// A scalar.
    pub fn of_text(at: &Rc<str>, text: &str) -> Item {
        Item {
            at: at.clone(),
            tag: None,
            value: Value::Text(text.into()),
        }
    }

    /// An empty mapping.
    pub fn of_map(at: &Rc<str>) -> Item {
        Item {
            at: at.clone(),
            tag: None,
            value: Value::Map(Vec::new()),
        }
    }

    /// Approximate memory use in bytes, including all descendants.
    pub fn size(&self) -> usize {
        let content = match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len(),
            Value::List(items) => items.iter().map(Item::size).sum(),
            Value::Map(entries) => entries.iter().map(|(key, item)| key.len() + item.size()).sum(),
        };
        size_of::<Item>() + content
    }

    /// The text of a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The elements of a sequence; a value alone is the only one, nothing has none.
    pub fn list(&self) -> Vec<&Item> {
        match &self.value {
            Value::List(items) => items.iter().collect(),
            Value::Null => Vec::new(),
            _ => vec![self],
        }
    }

    /// The entries of a mapping; none of anything else.
    pub fn entries(&self) -> &[(String, Item)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&Item> {
        self.entries()
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, item)| item)
    }

    /// The value of a key, to be changed.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Item> {
        match &mut self.value {
            Value::Map(entries) => entries
                .iter_mut()
                .find(|(name, _)| name == key)
                .map(|(_, item)| item),
            _ => None,
        }
    }

    /// The values of a mapping, to be changed.
    pub fn values_mut(&mut self) -> Vec<&mut Item> {
        match &mut self.value {
            Value::Map(entries) => entries.iter_mut().map(|(_, item)| item).collect(),
            _ => Vec::new(),
        }
    }

    /// As [`Item::list`], to be changed.
    pub fn list_mut(&mut self) -> Vec<&mut Item> {
        match self.value {
            Value::Null => Vec::new(),
            Value::List(ref mut items) => items.iter_mut().collect(),
            _ => vec![self],
        }
    }

    /// Takes a key away.
    pub fn remove(&mut self, key: &str) {
        if let Value::Map(entries) = &mut self.value {
            entries.retain(|(name, _)| name != key);
        }
    }

    /// The text of a key.
    pub fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    /// `true` in its spellings.
    pub fn is_true(&self) -> bool {
        self.text()
            .is_some_and(|text| ["true", "yes", "on"].contains(&text.to_ascii_lowercase().as_str()))
    }

    /// `NAME: VALUE`, `[NAME=VALUE]` or `[NAME]` as pairs.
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

    /// Lays another file over this one, as Compose does.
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

/// By what elements of a sequence replace one another: variables by name, volumes by where they are mounted.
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
