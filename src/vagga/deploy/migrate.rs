//! Reads the deploy files and the running releases that earlier versions have written.
//!
//! Versions up to 0.16 had three sets of deployment rules, named 0.11, 0.12 and 0.14. The planner has only the last
//! one. An application with older rules moves to it with one confirmed plan. The planner's part of that move is in
//! `plan::migrate`.

use common::application::process::{BUILD_CONTEXT_VARIABLE, DeployedApplication, RULES_VARIABLE};
use common::config::YamlDocument;
use common::config::line_editor::YamlLineEditor;

/// The name and the value of the variable that marks a release as current. Without it, nodes of 0.16 refuse the
/// release, and clients of 0.16 return to the rules of 0.11.
pub const FORMAT_VARIABLE: (&str, &str) = (RULES_VARIABLE, "0.14");
/// The key with which a deploy file selected the rules. Without it, a client of 0.16 uses those of the running release.
const RULES_KEY: &str = "rules";

/// Returns whether the next deployment moves the application to the current defaults.
pub(crate) fn has_older_defaults(deployed: &DeployedApplication) -> bool {
    has_rules_of_0_11(deployed) || deployed.rules.as_deref() == Some("0.12")
}

/// The name and the value of the variable that marks a release whose builds had no ignored files.
pub const BUILD_CONTEXT: (&str, &str) = (BUILD_CONTEXT_VARIABLE, "tracked");

/// The builds of versions up to 0.16 got the files that git ignores.
pub(crate) fn was_built_from_all_files(deployed: &DeployedApplication) -> bool {
    deployed.version.is_some() && deployed.build_context.is_none()
}

/// Every later release has [`BUILD_CONTEXT`].
pub(crate) fn was_deployed_before_0_17(deployed: &DeployedApplication) -> bool {
    was_built_from_all_files(deployed)
}

/// The releases of vagga 0.11 do not name their rules.
pub(crate) fn has_rules_of_0_11(deployed: &DeployedApplication) -> bool {
    deployed.version.is_some() && matches!(deployed.rules.as_deref(), None | Some("0.11"))
}

/// Parses the deploy file `name`, and ignores the keys that have been deleted.
pub(crate) fn parse_deploy_file(name: &str, bytes: &[u8]) -> YamlDocument {
    YamlDocument::parse_bytes(name, bytes).without_keys(&[&[RULES_KEY]])
}

/// Returns the `text` of a deploy file without the keys that have been deleted.
pub(crate) fn without_deleted_keys(text: &str) -> String {
    let mut editor = YamlLineEditor::new(text);
    if !editor.contains(&[RULES_KEY]) {
        return text.into();
    }
    editor.set(&[RULES_KEY], "");
    editor.to_string()
}
