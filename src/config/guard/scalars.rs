//! Placeholders for scalars that quire cannot parse correctly. The real values are restored in the tree after
//! parsing.

use std::collections::BTreeMap;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};

/// First character of every placeholder. It is a Unicode noncharacter that is rejected in user input.
pub const MARK: char = '\u{fdd0}';

/// The value that a placeholder in rewritten YAML represents.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scalar {
    /// A quoted string or a block scalar.
    Quoted(String),
    /// An unquoted string.
    Plain(String),
    /// An empty value in a position where quire requires a value.
    Null,
}

/// The values of all placeholders in one YAML document and its includes.
#[derive(Debug, Clone, Default)]
pub struct Scalars {
    list: Vec<Scalar>,
    /// Index of each value in `list`. Equal scalars share a placeholder, so that quire still sees equal keys
    /// as equal.
    known: BTreeMap<Scalar, usize>,
}

impl Scalars {
    /// Returns the YAML text to write for `scalar`: a double-quoted string if quire parses that correctly, or
    /// else a placeholder.
    pub fn write(&mut self, scalar: Scalar) -> String {
        let special = |c: char| c.is_control() || c == '"' || c == '\\';
        match &scalar {
            Scalar::Quoted(text) if !text.contains(special) => return format!("\"{text}\""),
            _ => {}
        }
        let next = self.list.len();
        let index = *self.known.entry(scalar).or_insert_with_key(|scalar| {
            self.list.push(scalar.clone());
            next
        });
        format!("\"{MARK}{index}\"")
    }

    /// Returns the value of the placeholder `written`, or `written` itself if it is not a placeholder.
    pub fn text(&self, written: &str) -> String {
        match self.find(written) {
            Some(Scalar::Quoted(text) | Scalar::Plain(text)) => text.clone(),
            Some(Scalar::Null) => String::new(),
            None => written.to_string(),
        }
    }

    /// Replaces all placeholders in `ast` with their values. The recursion is bounded by the depth limit of
    /// the YAML guard.
    pub fn restore(&self, ast: &mut Ast) {
        match ast {
            Ast::Map(_, _, entries) => {
                entries.values_mut().for_each(|value| self.restore(value));
                if entries.keys().any(|key| key.starts_with(MARK)) {
                    let all = std::mem::take(entries).into_iter();
                    entries.extend(all.map(|(key, value)| (self.text(&key), value)));
                }
            }
            Ast::Seq(_, _, items) => items.iter_mut().for_each(|item| self.restore(item)),
            Ast::Scalar(pos, tag, kind, text) => match self.find(text) {
                Some(Scalar::Quoted(value)) => text.clone_from(value),
                Some(Scalar::Plain(value)) => {
                    text.clone_from(value);
                    *kind = ScalarKind::Plain;
                }
                Some(Scalar::Null) => {
                    let tag = std::mem::replace(tag, Tag::NonSpecific);
                    *ast = Ast::Null(pos.clone(), tag, NullKind::Implicit);
                }
                None => {}
            },
            Ast::Null(..) => {}
        }
    }

    fn find(&self, text: &str) -> Option<&Scalar> {
        let index: usize = text.strip_prefix(MARK)?.parse().ok()?;
        self.list.get(index)
    }
}
