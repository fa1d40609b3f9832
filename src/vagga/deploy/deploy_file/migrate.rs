//! Removes the keys that only earlier versions read from a deploy file.

use common::config::YamlDocument;
use common::config::line_editor::YamlLineEditor;

/// The key with which a deploy file selected the rules.
const RULES_KEY: &str = "rules";

/// Parses the deploy file `name`, and ignores the keys that have been deleted.
pub(super) fn parse_deploy_file(name: &str, bytes: &[u8]) -> YamlDocument {
    YamlDocument::parse_bytes(name, bytes).without_keys(&[&[RULES_KEY]])
}

/// Returns the `text` of a deploy file without the keys that have been deleted.
pub(super) fn without_deleted_keys(text: &str) -> String {
    let mut editor = YamlLineEditor::new(text);
    if !editor.contains(&[RULES_KEY]) {
        return text.into();
    }
    editor.set(&[RULES_KEY], "");
    editor.to_string()
}
