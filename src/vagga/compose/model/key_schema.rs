//! The types of [`super::key_table`]: the shape of a key's value, and the key's effect.

use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};

#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// A string or a number.
    Scalar,
    Boolean,
    Choice(&'static [&'static str]),
    /// A scalar with its description, and a function that accepts its valid texts.
    Format(&'static str, fn(&str) -> bool),
    List(&'static Shape),
    /// A mapping whose keys the user chooses.
    Names(&'static Shape),
    /// A mapping with the keys of these groups of rows, and with extensions.
    Keys(&'static [&'static [KeyRow]]),
    Either(&'static Shape, &'static Shape),
}

impl Shape {
    /// Returns the alternative for the kind of `node`, which is never `Either`.
    pub fn select(self, node: &ComposeYamlNode) -> Option<Shape> {
        match (self, &node.value) {
            (Shape::Either(first, second), _) => first.select(node).or_else(|| second.select(node)),
            (
                Shape::Scalar | Shape::Boolean | Shape::Choice(_) | Shape::Format(..),
                ComposeYamlValue::Text(_),
            )
            | (Shape::List(_), ComposeYamlValue::List(_))
            | (Shape::Names(_) | Shape::Keys(_), ComposeYamlValue::Map(_)) => Some(self),
            _ => None,
        }
    }

    pub fn describe(self) -> String {
        match self {
            Shape::Scalar | Shape::Choice(_) => "a string".into(),
            Shape::Boolean => "true or false".into(),
            Shape::Format(description, _) => description.into(),
            Shape::List(_) => "a list".into(),
            Shape::Names(_) | Shape::Keys(_) => "a mapping".into(),
            Shape::Either(first, second) => format!("{} or {}", first.describe(), second.describe()),
        }
    }
}

/// Returns each key of `groups` with its row.
pub(super) fn keys_of(
    groups: &'static [&'static [KeyRow]],
) -> impl Iterator<Item = (&'static str, &'static KeyRow)> {
    let rows = groups.iter().copied().flatten();
    rows.flat_map(|row| row.names.split_whitespace().map(move |name| (name, row)))
}

/// The treatment of a key in development or in production.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The key applies. Its options have their own rows.
    Honoured,
    /// The key changes nothing for a service or its clients, apart from their share of a busy host.
    Unobservable,
    /// The key has no effect, and the manual's "Differences from Compose" names the difference.
    Differs,
    /// The user must accept the difference, unless [`super::keys`] finds that the value makes none.
    Stops,
    /// The code that applies the key stops for the values that it cannot apply.
    ReaderStops,
}

/// Keys of one mapping that are treated alike.
pub(super) struct KeyRow {
    /// The keys, separated by spaces.
    pub names: &'static str,
    pub shape: Shape,
    pub development: Effect,
    pub production: Effect,
    /// Describes the difference, for messages and for the manual.
    pub consequence: &'static str,
    /// The values that describe what vagga does anyway.
    pub default_values: &'static [&'static str],
    /// Whether the difference can lose data or give somebody access.
    pub is_harmful: bool,
}

pub(super) const fn row(
    names: &'static str,
    shape: Shape,
    development: Effect,
    production: Effect,
    consequence: &'static str,
) -> KeyRow {
    KeyRow {
        names,
        shape,
        development,
        production,
        consequence,
        default_values: &["false", "default", "private"],
        is_harmful: false,
    }
}

pub(super) const fn honoured(names: &'static str, shape: Shape) -> KeyRow {
    row(names, shape, Effect::Honoured, Effect::Honoured, "")
}

/// Returns a row for the options of a key whose own row decides about all of them.
pub(super) const fn options(names: &'static str, shape: Shape) -> KeyRow {
    honoured(names, shape)
}

pub(super) const fn unobservable(names: &'static str, shape: Shape) -> KeyRow {
    row(names, shape, Effect::Unobservable, Effect::Unobservable, "")
}

pub(super) const fn stops(names: &'static str, shape: Shape, consequence: &'static str) -> KeyRow {
    row(names, shape, Effect::Stops, Effect::Stops, consequence)
}

impl KeyRow {
    pub const fn unless(mut self, default_values: &'static [&'static str]) -> KeyRow {
        self.default_values = default_values;
        self
    }

    pub const fn harmful(mut self) -> KeyRow {
        self.is_harmful = true;
        self
    }

    /// Returns whether `value` asks for nothing, or for what vagga does anyway.
    pub fn is_default(&self, value: &ComposeYamlNode) -> bool {
        let is_listed = |text: &str| text.is_empty() || self.default_values.contains(&text);
        match (value.text(), value.boolean()) {
            (_, Some(flag)) => is_listed(&flag.to_string()),
            (Some(text), None) => is_listed(text),
            (None, None) => value.pairs().is_empty(),
        }
    }
}
