//! Changes single entries of a YAML file that its owner also edits. Other lines, comments, line endings and a byte
//! order mark are kept.
//!
//! The editor understands only block mappings. Callers parse the result, and refuse it if it does not have the
//! meaning that they expect, as happens with anchors.

use std::fmt;
use std::ops::Range;

/// The text of a YAML file. A `path` lists the keys from the top level to an entry.
pub struct YamlLineEditor {
    byte_order_mark: &'static str,
    line_ending: &'static str,
    lines: Vec<String>,
}

impl YamlLineEditor {
    pub fn new(text: &str) -> YamlLineEditor {
        let content = text.trim_start_matches('\u{feff}');
        YamlLineEditor {
            byte_order_mark: if content == text { "" } else { "\u{feff}" },
            line_ending: if text.contains("\r\n") { "\r\n" } else { "\n" },
            lines: content.lines().map(String::from).collect(),
        }
    }

    pub fn contains(&self, path: &[&str]) -> bool {
        self.find(path).is_some()
    }

    /// Returns whether the value at `path` starts on the line of its key. Such a value can only be replaced whole.
    pub fn has_inline_value(&self, path: &[&str]) -> bool {
        let header = self
            .find(path)
            .and_then(|entry| self.lines[entry.start].split_once(':'));
        header.is_some_and(|(_, value)| indentation(value).is_some())
    }

    /// Replaces the entry at `path`, or adds it and any missing parents. `entry` includes the key, and is not
    /// indented. An empty `entry` removes the key. Comments inside the old entry move above it.
    pub fn set(&mut self, path: &[&str], entry: &str) {
        let Some((_, parent)) = path.split_last() else {
            return;
        };
        let mut new = Vec::from_iter(entry.lines().map(String::from));
        let Some(old) = self.find(path) else {
            if !new.is_empty() {
                self.add(parent, new);
            }
            return;
        };
        if let Some(header) = new.first_mut() {
            *header += trailing_comment(&self.lines[old.start]);
        }
        let inner_comments = self.lines[old.start + 1..old.end].iter().filter_map(|line| {
            let comment = if indentation(line).is_some() {
                trailing_comment(line)
            } else {
                line
            };
            comment.contains('#').then(|| comment.trim().to_owned())
        });
        let new = Vec::from_iter(inner_comments.chain(new));
        let indent = indentation(&self.lines[old.start]).unwrap_or(0);
        self.replace(old, indent, new);
    }

    /// Appends an entry to the mapping at `parent`.
    fn add(&mut self, parent: &[&str], entry: Vec<String>) {
        let Some(key) = parent.last() else {
            self.lines.extend(entry);
            return;
        };
        if !self.contains(parent) {
            self.set(parent, &format!("{key}:"));
        }
        if let Some(block) = self.find(parent) {
            let header_indent = indentation(&self.lines[block.start]).unwrap_or(0);
            let indent = self
                .mapping_indent(block.start + 1..block.end)
                .unwrap_or(header_indent + 2);
            self.replace(block.end..block.end, indent, entry);
        }
    }

    fn replace(&mut self, old: Range<usize>, indent: usize, new: Vec<String>) {
        self.lines
            .splice(old, new.iter().map(|line| format!("{:indent$}{line}", "")));
    }

    fn mapping_indent(&self, mapping: Range<usize>) -> Option<usize> {
        self.lines[mapping].iter().find_map(|line| indentation(line))
    }

    /// Returns the lines of an entry, without the comments and empty lines that follow it.
    fn find(&self, path: &[&str]) -> Option<Range<usize>> {
        let (key, parent) = path.split_last()?;
        let mapping = if parent.is_empty() {
            0..self.lines.len()
        } else {
            let block = self.find(parent)?;
            block.start + 1..block.end
        };
        let indent = self.mapping_indent(mapping.clone())?;
        let start = mapping.clone().find(|index| {
            let line = &self.lines[*index];
            let name = line
                .split_once(':')
                .map(|(name, _)| name.trim().trim_matches(['"', '\'']));
            // The keys of a schema may be written with underscores. Nested keys are mostly the user's own names.
            let is_key = |name: &str| name == *key || parent.is_empty() && name.replace('_', "-") == *key;
            indentation(line) == Some(indent) && name.is_some_and(is_key)
        })?;
        let mut end = start + 1;
        for (index, line) in self.lines[..mapping.end].iter().enumerate().skip(start + 1) {
            match indentation(line) {
                Some(depth) if depth > indent || line[depth..].starts_with(['-', ']', '}']) => {
                    end = index + 1
                }
                Some(_) => break,
                None => {}
            }
        }
        Some(start..end)
    }
}

impl fmt::Display for YamlLineEditor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.byte_order_mark)?;
        self.lines
            .iter()
            .try_for_each(|line| write!(f, "{line}{}", self.line_ending))
    }
}

/// Returns `None` for an empty line or a comment.
fn indentation(line: &str) -> Option<usize> {
    let content = line.trim_start();
    (!content.is_empty() && !content.starts_with('#')).then_some(line.len() - content.len())
}

/// Returns the comment at the end of `line`, with the spaces before it.
fn trailing_comment(line: &str) -> &str {
    let mut starts = line.match_indices(" #").map(|(at, _)| &line[..at]);
    let content = starts.find(|before| before.matches('"').count() % 2 == 0);
    content.map_or("", |content| &line[content.trim_end().len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(text: &str, path: &[&str], entry: &str) -> String {
        let mut editor = YamlLineEditor::new(text);
        editor.set(path, entry);
        editor.to_string()
    }

    #[test]
    fn setting_a_key_keeps_the_other_lines_and_all_comments() {
        for (before, after) in [
            ("", "a-b: 1\n"),
            ("# note\nc: {a-b: 2}", "# note\nc: {a-b: 2}\na-b: 1\n"),
            (
                "a_b:  # own\n- x # item\n# inner\n- y\n\n# note\nc: 2\n",
                "# item\n# inner\na-b: 1  # own\n\n# note\nc: 2\n",
            ),
            ("\u{feff}a-b: \"x #y\"\r\nc: 2\r\n", "\u{feff}a-b: 1\r\nc: 2\r\n"),
        ] {
            assert_eq!(edited(before, &["a-b"], "a-b: 1"), after);
        }
    }

    #[test]
    fn nested_entries_follow_the_indentation_of_the_file() {
        for (before, entry, after) in [
            ("z: 0", "b: 1", "z: 0\na:\n  b: 1\n"),
            (
                "a:\n    c: 2\n\nz: 0\n",
                "b:\n  d: 1",
                "a:\n    c: 2\n    b:\n      d: 1\n\nz: 0\n",
            ),
            ("a:\n c:\n  b: 2\n 'b': 3\n", "", "a:\n c:\n  b: 2\n"),
            ("z: 0\n", "", "z: 0\n"),
        ] {
            assert_eq!(edited(before, &["a", "b"], entry), after);
        }
    }
}
