//! Warnings about the settings of an imported file.

/// A warning about an imported setting that vagga does not support or handles differently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigImportWarning {
    /// Source location as `FILE:LINE`.
    pub location: String,
    /// Description of the difference and the suggested action.
    pub text: String,
}

impl ConfigImportWarning {
    /// Creates a warning for the source line at `location`.
    pub fn new(location: &str, text: impl Into<String>) -> ConfigImportWarning {
        ConfigImportWarning {
            location: location.into(),
            text: text.into(),
        }
    }

    /// Formats the warning as `FILE:LINE: TEXT`.
    pub fn to_line(&self) -> String {
        format!("{}: {}", self.location, self.text)
    }
}

/// A value of a Compose file, or the reason why vagga cannot use it.
pub type Checked<T> = Result<T, ConfigImportWarning>;
