//! The configuration keys that select the files of a build step.

use common::config::keys::keys;

keys! {
    /// Selects the files that a step uses.
    #[derive(Default)]
    pub struct BuildStepFileFilter {
        /// Excludes paths that match this regular expression. Prefer `rules`.
        ignore_regex: Option<String>,
        /// Includes only paths that match this regular expression.
        include_regex: Option<String>,
        /// Glob patterns of the files to include. A leading `!` excludes files.
        rules: Vec<String>,
        /// Disables the default rules, which exclude editor and version control files.
        no_default_rules: Option<bool>,
    }
}
