//! The value tree of a Compose configuration, with variable interpolation and merging of multiple files.
//! Every value records its source line.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::ConfigImportWarning;
use crate::variables::interpolate::interpolate_variables;
use crate::variables::{InterpolationScope, VariableReference};

/// A YAML value from a Compose file, with its source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposeYamlNode {
    /// Source location as `FILE:LINE`.
    pub location: Rc<str>,
    /// The YAML tag of the value, if any. Compose's `!reset` and `!override` tags control how the value is
    /// merged with other files.
    pub tag: Option<String>,
    pub value: ComposeYamlValue,
    /// The variables that were substituted in a scalar.
    pub references: Option<Rc<Vec<VariableReference>>>,
    /// Whether Docker Compose would spell this unquoted number or date differently.
    pub is_ambiguous_number: bool,
}

/// The content of a YAML node in a Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComposeYamlValue {
    Null,
    /// A scalar.
    Text(String),
    /// A sequence.
    List(Vec<ComposeYamlNode>),
    /// A mapping, in source order.
    Map(Vec<(String, ComposeYamlNode)>),
}

/// Substitutes variables in a Compose file, and records any warnings.
pub struct ComposeInterpolator<'a> {
    /// The variables that are available for substitution.
    pub variables: &'a InterpolationScope<'a>,
    /// Warnings about stray `$` characters and missing files.
    pub notes: Vec<ConfigImportWarning>,
}

impl ComposeInterpolator<'_> {
    /// Substitutes the variables in all scalars of `node`.
    ///
    /// Errors have the form `FILE:LINE: REASON`.
    pub fn interpolate(&mut self, node: &mut ComposeYamlNode) -> Result<(), String> {
        let location = &node.location;
        let budget = self.variables.budget();
        let spend = |bytes| {
            budget
                .spend(bytes)
                .map_err(|reason| format!("{location}: {reason}"))
        };
        spend(size_of::<ComposeYamlNode>())?;
        match &mut node.value {
            ComposeYamlValue::Null => {}
            ComposeYamlValue::Text(text) => {
                spend(text.len())?;
                let filled = interpolate_variables(text, self.variables)
                    .map_err(|reason| format!("{location}: {reason}"))?;
                if filled.has_stray_dollar {
                    let text = "a single `$` was kept as a literal character; Compose expects `$$`";
                    self.notes.push(ConfigImportWarning::new(location, text));
                }
                let context = self.variables.context;
                for name in &filled.unset {
                    context.warn(format!(
                        "the variable {name} is not set and was replaced with an empty string; set it \
                         in .env"
                    ));
                }
                node.references = (!filled.references.is_empty()).then(|| Rc::new(filled.references));
                *text = filled.text;
            }
            ComposeYamlValue::List(items) => {
                for item in items {
                    self.interpolate(item)?;
                }
            }
            ComposeYamlValue::Map(entries) => {
                for (_, item) in entries {
                    self.interpolate(item)?;
                }
            }
        }
        Ok(())
    }
}

/// Keys whose sequences are replaced, not appended to, when files are merged.
const REPLACED_KEYS: [&str; 3] = ["command", "entrypoint", "test"];
/// Keys of a service whose sequences lose their duplicates even within one file.
const DEDUPLICATED_KEYS: &str = "configs dns dns_opt dns_search env_file ports secrets tmpfs";
/// Keys that accept either a mapping or a sequence of `NAME=VALUE` strings.
const PAIR_KEYS: [&str; 8] = [
    "additional_contexts",
    "annotations",
    "environment",
    "args",
    "labels",
    "extra_hosts",
    "ssh",
    "sysctls",
];

impl ComposeYamlNode {
    /// Creates a scalar node.
    pub fn from_text(location: &Rc<str>, text: &str) -> ComposeYamlNode {
        ComposeYamlNode {
            location: location.clone(),
            tag: None,
            value: ComposeYamlValue::Text(text.into()),
            references: None,
            is_ambiguous_number: false,
        }
    }

    /// Creates an empty mapping node.
    pub fn empty_map(location: &Rc<str>) -> ComposeYamlNode {
        ComposeYamlNode {
            location: location.clone(),
            tag: None,
            value: ComposeYamlValue::Map(Vec::new()),
            references: None,
            is_ambiguous_number: false,
        }
    }

    /// Returns the approximate memory use in bytes, including all descendants.
    pub fn size(&self) -> usize {
        let content = match &self.value {
            ComposeYamlValue::Null => 0,
            ComposeYamlValue::Text(text) => text.len(),
            ComposeYamlValue::List(items) => items.iter().map(ComposeYamlNode::size).sum(),
            ComposeYamlValue::Map(entries) => entries.iter().map(|(key, item)| key.len() + item.size()).sum(),
        };
        size_of::<ComposeYamlNode>() + content
    }

    /// Returns the text if this node is a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            ComposeYamlValue::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the elements of a sequence. Null has no elements, and any other value is its own single
    /// element.
    pub fn list(&self) -> Vec<&ComposeYamlNode> {
        match &self.value {
            ComposeYamlValue::List(items) => items.iter().collect(),
            ComposeYamlValue::Null => Vec::new(),
            _ => vec![self],
        }
    }

    /// Returns the entries of a mapping, or an empty slice for other values.
    pub fn entries(&self) -> &[(String, ComposeYamlNode)] {
        match &self.value {
            ComposeYamlValue::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the value of `key` in a mapping.
    pub fn get(&self, key: &str) -> Option<&ComposeYamlNode> {
        self.entries()
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, item)| item)
    }

    /// Returns a mutable reference to the value of `key` in a mapping.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut ComposeYamlNode> {
        match &mut self.value {
            ComposeYamlValue::Map(entries) => entries
                .iter_mut()
                .find(|(name, _)| name == key)
                .map(|(_, item)| item),
            _ => None,
        }
    }

    /// Returns mutable references to the values of a mapping.
    pub fn values_mut(&mut self) -> Vec<&mut ComposeYamlNode> {
        match &mut self.value {
            ComposeYamlValue::Map(entries) => entries.iter_mut().map(|(_, item)| item).collect(),
            _ => Vec::new(),
        }
    }

    /// Like [`Self::list`], but returns mutable references.
    pub fn list_mut(&mut self) -> Vec<&mut ComposeYamlNode> {
        match self.value {
            ComposeYamlValue::Null => Vec::new(),
            ComposeYamlValue::List(ref mut items) => items.iter_mut().collect(),
            _ => vec![self],
        }
    }

    /// Removes `key` from a mapping.
    pub fn remove(&mut self, key: &str) {
        if let ComposeYamlValue::Map(entries) = &mut self.value {
            entries.retain(|(name, _)| name != key);
        }
    }

    /// Returns the value of `key` in a mapping if it is a scalar.
    pub fn get_text(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    /// Returns the value at `path`, whose keys are separated by dots.
    pub fn get_nested(&self, path: &str) -> Option<&ComposeYamlNode> {
        path.split('.').try_fold(self, ComposeYamlNode::get)
    }

    /// Like [`Self::get_text`], but returns a copy.
    pub fn get_string(&self, key: &str) -> Option<String> {
        self.get_text(key).map(String::from)
    }

    /// Returns the elements of the sequence under `key`.
    pub fn get_list(&self, key: &str) -> Vec<&ComposeYamlNode> {
        self.get(key).map(ComposeYamlNode::list).unwrap_or_default()
    }

    /// Returns the entries of the mapping under `key`.
    pub fn get_entries(&self, key: &str) -> &[(String, ComposeYamlNode)] {
        self.get(key).map(ComposeYamlNode::entries).unwrap_or_default()
    }

    /// Returns the [`Self::pairs`] under `key`.
    pub fn get_pairs(&self, key: &str) -> Vec<(String, Option<String>, &ComposeYamlNode)> {
        self.get(key).map(ComposeYamlNode::pairs).unwrap_or_default()
    }

    /// Returns whether the value at `path` is true.
    pub fn has_flag(&self, path: &str) -> bool {
        self.get_nested(path).is_some_and(ComposeYamlNode::is_true)
    }

    /// Returns a warning about this value.
    pub fn warning(&self, text: impl Into<String>) -> ConfigImportWarning {
        ConfigImportWarning::new(&self.location, text)
    }

    /// Returns the boolean that Compose reads from this scalar.
    pub fn boolean(&self) -> Option<bool> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "y" | "yes" | "on" => Some(true),
            "false" | "n" | "no" | "off" => Some(false),
            _ => None,
        }
    }

    pub fn is_true(&self) -> bool {
        self.boolean() == Some(true)
    }

    /// Returns whether this value has `required: false`.
    pub fn is_optional(&self) -> bool {
        self.get("required").and_then(ComposeYamlNode::boolean) == Some(false)
    }

    /// Returns the name, value and node of each entry, which may be written as `NAME: VALUE`, `[NAME=VALUE]`
    /// or `[NAME]`.
    pub fn pairs(&self) -> Vec<(String, Option<String>, &ComposeYamlNode)> {
        let text = |item: &ComposeYamlNode| item.text().map(str::to_string);
        match &self.value {
            ComposeYamlValue::Map(entries) => entries
                .iter()
                .map(|(name, item)| (name.clone(), text(item), item))
                .collect(),
            _ => {
                let pair = |item: &'_ ComposeYamlNode| {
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

    /// Merges `overlay` into this node by Compose's rules. `key` is the key under which this node appears in
    /// its parent mapping, and selects the merge rule.
    pub fn merge(&mut self, key: &str, mut overlay: ComposeYamlNode) {
        self.expand_short_form(key);
        overlay.expand_short_form(key);
        match (&mut self.value, overlay.value) {
            (base, value) if overlay.tag.as_deref() == Some("override") => *base = value,
            // The author of an empty `ports` expects closed ports, so the check of the merged files refuses it.
            (_, ComposeYamlValue::Null) if !REPLACED_KEYS.contains(&key) && key != "ports" => return,
            (ComposeYamlValue::Map(base), ComposeYamlValue::Map(entries)) => {
                return merge_entries(key, base, entries);
            }
            (ComposeYamlValue::List(base), ComposeYamlValue::List(items))
                if !REPLACED_KEYS.contains(&key) =>
            {
                base.extend(items);
                remove_duplicates(key, base);
                return;
            }
            (base, value) => *base = value,
        }
        self.location = overlay.location;
        self.references = overlay.references;
    }

    /// Removes the repeated items of this service's lists, as Compose does.
    pub fn remove_repeated_items(&mut self) {
        for key in DEDUPLICATED_KEYS.split(' ') {
            if let Some(ComposeYamlValue::List(items)) = self.get_mut(key).map(|list| &mut list.value) {
                remove_duplicates(key, items);
            }
        }
    }

    /// Converts the value of `key` to its long form, so that files that use different forms can be merged.
    fn expand_short_form(&mut self, key: &str) {
        self.value = match (key, &self.value) {
            ("build", ComposeYamlValue::Text(_)) => {
                ComposeYamlValue::Map(vec![("context".into(), self.clone())])
            }
            ("dns" | "dns_search" | "env_file" | "label_file" | "tmpfs", ComposeYamlValue::Text(_)) => {
                ComposeYamlValue::List(vec![self.clone()])
            }
            (_, ComposeYamlValue::List(items))
                if PAIR_KEYS.contains(&key) || ["depends_on", "networks"].contains(&key) =>
            {
                as_map(items)
            }
            _ => return,
        };
    }
}

/// Merges `overlay` into the mapping `base`, which is the value of `key`.
fn merge_entries(
    key: &str,
    base: &mut Vec<(String, ComposeYamlNode)>,
    overlay: Vec<(String, ComposeYamlNode)>,
) {
    let mut positions = BTreeMap::from_iter(base.iter().map(|(name, _)| name.clone()).zip(0..));
    for (name, item) in overlay {
        if item.tag.as_deref() == Some("reset") {
            positions.remove(&name);
            continue;
        }
        let position = *positions.entry(name.clone()).or_insert(base.len());
        match base.get_mut(position) {
            Some((_, existing)) if PAIR_KEYS.contains(&key) => *existing = item,
            Some((_, existing)) if super::WORKLOAD_SECTIONS.contains(&key) => existing.merge("", item),
            Some((_, existing)) => existing.merge(&name, item),
            None => base.push((name, item)),
        }
    }
    base.retain(|(name, _)| positions.contains_key(name));
}

/// Returns the scalars of a sequence, or a single scalar.
pub fn string_list(item: Option<&ComposeYamlNode>) -> Vec<String> {
    let all = item.map(ComposeYamlNode::list).unwrap_or_default();
    all.into_iter()
        .filter_map(|item| item.text().map(str::to_string))
        .collect()
}

/// Puts each item of the list `key` in the place of an earlier one with the same [`merge_key`].
fn remove_duplicates(key: &str, items: &mut Vec<ComposeYamlNode>) {
    let mut positions = BTreeMap::new();
    for item in std::mem::take(items) {
        let position =
            merge_key(key, &item).map(|identity| *positions.entry(identity).or_insert(items.len()));
        match position.and_then(|position| items.get_mut(position)) {
            Some(earlier) => *earlier = item,
            None => items.push(item),
        }
    }
}

/// Returns the identity of the sequence element `item`: the target of a mount, the path of a file, or else its text.
fn merge_key(key: &str, item: &ComposeYamlNode) -> Option<String> {
    let text = item.text();
    match key {
        "volumes" => match text {
            Some(text) => {
                let parts: Vec<&str> = text.split(':').collect();
                parts.get(1).or(parts.first()).map(ToString::to_string)
            }
            None => item.get_text("target").map(str::to_string),
        },
        "configs" | "secrets" => text
            .or(item.get_text("target"))
            .or(item.get_text("source"))
            .map(str::to_string),
        "env_file" => text.or(item.get_text("path")).map(str::to_string),
        _ => text.map(str::to_string),
    }
}

fn as_map(items: &[ComposeYamlNode]) -> ComposeYamlValue {
    let entry = |item: &ComposeYamlNode| {
        let (name, value) = match item.text().map(|text| (text, text.split_once('='))) {
            Some((_, Some((name, value)))) => (name, ComposeYamlValue::Text(value.into())),
            Some((name, None)) => (name, ComposeYamlValue::Null),
            // The check of the merged files refuses this item.
            None => ("", item.value.clone()),
        };
        (
            name.to_string(),
            ComposeYamlNode {
                value,
                ..item.clone()
            },
        )
    };
    ComposeYamlValue::Map(items.iter().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variables::InterpolationContext;

    fn item(text: &str) -> ComposeYamlNode {
        let mut node = crate::load::yaml::parse_documents("c", text).unwrap().remove(0);
        let context = InterpolationContext::default();
        let mut interpolator = ComposeInterpolator {
            variables: &context.scope(),
            notes: Vec::new(),
        };
        interpolator.interpolate(&mut node).unwrap();
        node
    }

    #[test]
    fn merges_files_by_compose_rules() {
        let mut base = item(
            "s:\n  command: [a, b]\n  ports: ['1:1']\n  volumes: ['./a:/x', './b:/y']\n  environment: [A=1, B=2]\n  image: old\n  gone: 1\n  whole: [1]\n",
        );
        base.merge("", item("s:\n  command: [c]\n  ports: ['2:2', '1:1']\n  volumes: ['./c:/x:ro']\n  environment: {B: 3, C: 4}\n  gone: !reset null\n  whole: !override [2]\n"));
        let s = base.get("s").unwrap();
        let texts = |key: &str| -> Vec<String> {
            let all = s.get(key).unwrap().list().into_iter();
            all.map(|item| item.text().unwrap().to_string()).collect()
        };
        assert_eq!(texts("command"), ["c"]);
        assert_eq!(texts("ports"), ["1:1", "2:2"]);
        assert_eq!(texts("volumes"), ["./c:/x:ro", "./b:/y"]);
        assert_eq!(texts("whole"), ["2"]);
        assert_eq!(s.get("gone"), None);
        let pairs = s.get("environment").unwrap().pairs();
        let pairs: Vec<_> = pairs
            .iter()
            .map(|(name, value, _)| (name.as_str(), value.as_deref()))
            .collect();
        assert_eq!(pairs, [("A", Some("1")), ("B", Some("3")), ("C", Some("4"))]);
        assert_eq!(&*s.get("image").unwrap().location, "c:6");
    }
}
