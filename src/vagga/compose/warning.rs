//! Warnings about the settings of an imported file.

/// The effect of a warning on a command that starts the service in development.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WarningKind {
    /// Only `vagga check` prints the warning.
    Harmless,
    /// The command prints the warning, and continues.
    Notice,
    /// The user must agree to run without the setting `key`. An agreement covers only the given `value`.
    Unsupported {
        key: String,
        value: Option<String>,
        /// Whether the service would lack data or a login.
        is_harmful: bool,
    },
    /// The command stops, as Docker Compose does.
    Invalid,
}

/// A warning about an imported setting that vagga does not support or handles differently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigImportWarning {
    /// Source location as `FILE:LINE`.
    pub location: String,
    /// Description of the difference and the suggested action.
    pub text: String,
    pub kind: WarningKind,
}

impl ConfigImportWarning {
    /// Creates a warning for the source line at `location`.
    pub fn new(location: &str, text: impl Into<String>) -> ConfigImportWarning {
        ConfigImportWarning {
            location: location.into(),
            text: text.into(),
            kind: WarningKind::Notice,
        }
    }

    pub(crate) fn harmless(self) -> Self {
        let kind = WarningKind::Harmless;
        Self { kind, ..self }
    }

    pub(crate) fn unsupported(self, key: &str, value: Option<&str>) -> Self {
        self.unsupported_with_risk(key, value, false)
    }

    pub(crate) fn unsupported_with_risk(self, key: &str, value: Option<&str>, is_harmful: bool) -> Self {
        let kind = WarningKind::Unsupported {
            key: key.into(),
            value: value.map(String::from),
            is_harmful,
        };
        Self { kind, ..self }
    }

    /// Returns the warning about a value that the service lacks. It is an error unless it has another kind.
    pub fn for_dropped_value(&self) -> Self {
        let mut warning = self.clone();
        if warning.kind == WarningKind::Notice {
            warning.kind = WarningKind::Invalid;
        }
        warning
    }

    /// Formats the warning as `FILE:LINE: TEXT`.
    pub fn to_line(&self) -> String {
        format!("{}: {}", self.location, self.text)
    }
}

/// A value of a Compose file, or the reason why vagga cannot use it.
pub type Checked<T> = Result<T, ConfigImportWarning>;
