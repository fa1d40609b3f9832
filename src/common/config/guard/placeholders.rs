//! Placeholders for scalars that the `quire` YAML parser cannot parse correctly. The real values are restored
//! in the tree after parsing.

use std::collections::BTreeMap;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};

/// The first character of every placeholder that replaces a YAML scalar during parsing. It is a Unicode
/// noncharacter that is rejected in user input, so a placeholder cannot collide with real text.
pub const PLACEHOLDER_PREFIX: char = '\u{fdd0}';

/// The value that a placeholder in rewritten YAML represents.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum YamlPlaceholderValue {
    /// A quoted string or a block scalar.
    Quoted(String),
    /// An unquoted string.
    Plain(String),
    /// An empty value in a position where the `quire` YAML parser requires a value.
    Null,
}

/// The values of all placeholders in one YAML document and its includes.
#[derive(Debug, Clone, Default)]
pub struct YamlPlaceholderTable {
    list: Vec<YamlPlaceholderValue>,
    /// Index of each value in `list`. Equal scalars get the same placeholder, so that the YAML parser still
    /// recognizes equal mapping keys.
    indices: BTreeMap<YamlPlaceholderValue, usize>,
}

impl YamlPlaceholderTable {
    /// Returns the text that replaces `scalar` in the rewritten YAML. This is a double-quoted string if the
    /// `quire` parser would parse that string correctly, and a placeholder otherwise.
    pub fn write(&mut self, scalar: YamlPlaceholderValue) -> String {
        let special = |c: char| c.is_control() || c == '"' || c == '\\';
        match &scalar {
            YamlPlaceholderValue::Quoted(text) if !text.contains(special) => return format!("\"{text}\""),
            _ => {}
        }
        let next = self.list.len();
        let index = *self.indices.entry(scalar).or_insert_with_key(|scalar| {
            self.list.push(scalar.clone());
            next
        });
        format!("\"{PLACEHOLDER_PREFIX}{index}\"")
    }

    /// Returns the value of the placeholder `written`, or `written` itself if it is not a placeholder.
    pub fn text(&self, written: &str) -> String {
        match self.find(written) {
            Some(YamlPlaceholderValue::Quoted(text) | YamlPlaceholderValue::Plain(text)) => text.clone(),
            Some(YamlPlaceholderValue::Null) => String::new(),
            None => written.to_string(),
        }
    }

    /// Replaces all placeholders in `ast` with their values. The recursion is bounded, because the `guard`
    /// module limits the nesting depth of a document.
    pub fn restore(&self, ast: &mut Ast) {
        match ast {
            Ast::Map(_, _, entries) => {
                entries.values_mut().for_each(|value| self.restore(value));
                if entries.keys().any(|key| key.starts_with(PLACEHOLDER_PREFIX)) {
                    let all = std::mem::take(entries).into_iter();
                    entries.extend(all.map(|(key, value)| (self.text(&key), value)));
                }
            }
            Ast::Seq(_, _, items) => items.iter_mut().for_each(|item| self.restore(item)),
            Ast::Scalar(pos, tag, kind, text) => match self.find(text) {
                Some(YamlPlaceholderValue::Quoted(value)) => text.clone_from(value),
                Some(YamlPlaceholderValue::Plain(value)) => {
                    text.clone_from(value);
                    *kind = ScalarKind::Plain;
                }
                Some(YamlPlaceholderValue::Null) => {
                    let tag = std::mem::replace(tag, Tag::NonSpecific);
                    *ast = Ast::Null(pos.clone(), tag, NullKind::Implicit);
                }
                None => {}
            },
            Ast::Null(..) => {}
        }
    }

    fn find(&self, text: &str) -> Option<&YamlPlaceholderValue> {
        let index: usize = text.strip_prefix(PLACEHOLDER_PREFIX)?.parse().ok()?;
        self.list.get(index)
    }
}
