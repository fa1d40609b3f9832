//! The optional deploy file of a copy, whose values replace those in its parent's file.

use vagga_base::failure::VaggaError;

use super::{ApplicationDeployConfig, ApplicationDeployFile};

impl ApplicationDeployFile {
    /// Applies the file of a copy for one planning. The result must not be saved.
    pub fn with_values_of(mut self, copy: &ApplicationDeployFile) -> Result<Self, VaggaError> {
        let ApplicationDeployConfig {
            environ,
            secrets,
            ignore,
            ..
        } = copy.config.clone();
        let values = ApplicationDeployConfig {
            environ,
            secrets,
            ignore,
            ..ApplicationDeployConfig::default()
        };
        if values != copy.config {
            let message = format!(
                "{} is a copy, so its file may have only `environ`, `secrets` and `ignore`",
                copy.application
            );
            let hint = format!("remove the other keys; the copy takes them from {}", self.name);
            return Err(copy.error(&[], &message).with_hint(hint));
        }
        if let Some(entry) = values.ignore.iter().find(|entry| {
            !entry.starts_with('/') && !["empty-rehearsal", "production-links"].contains(&entry.as_str())
        }) {
            let error = copy.error(&["ignore"], &format!("a copy cannot ignore {entry:?}"));
            return Err(
                error.with_hint("write a path that starts with `/`, `empty-rehearsal` or `production-links`")
            );
        }
        self.rehearsal_exceptions = values.ignore;
        self.has_copy_values = !values.environ.is_empty() || !values.secrets.is_empty();
        for name in values.environ.keys().chain(values.secrets.keys()) {
            self.config.environ.remove(name);
            self.config.secrets.remove(name);
            self.overridden.insert(name.clone(), format!("{}:", copy.name));
        }
        self.config.environ.extend(values.environ);
        self.config.secrets.extend(values.secrets);
        Ok(self)
    }
}
