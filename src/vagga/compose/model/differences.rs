//! The settings of a Compose service that its `ServiceSpec` lacks, and their consequences.

use crate::{Checked, ConfigImportWarning};

/// A setting that production does not support.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSetting {
    /// A key such as `cap_add`, or an option such as `build.no_cache`.
    pub key: String,
    /// One of the key's values, such as `NET_ADMIN`, or the volume that has the option.
    pub value: Option<String>,
    pub location: String,
    /// Describes the release without the setting.
    pub consequence: &'static str,
    pub fix: &'static str,
    /// Whether the difference can lose data or give somebody access.
    pub is_harmful: bool,
}

#[derive(Debug, Default)]
pub struct ServiceDifferences {
    /// The differences from Docker Compose in development, apart from those of the image.
    pub development: Vec<ConfigImportWarning>,
    /// The files, commands and values that the service would run without. They stop a deployment.
    pub dropped_inputs: Vec<ConfigImportWarning>,
    /// The invalid limits and privileges. They stop a deployment.
    pub invalid_values: Vec<ConfigImportWarning>,
    /// The settings that production does not support, and that the deploy file must accept.
    pub refused_in_production: Vec<RefusedSetting>,
    /// The invalid values that stop every command of the project.
    pub errors: Vec<ConfigImportWarning>,
}

impl ServiceDifferences {
    /// Adds a setting for which both development and production need the user's agreement.
    pub(super) fn refuse(&mut self, setting: RefusedSetting) {
        let value = setting.value.as_deref();
        let text = format!(
            "{}: {}. {}",
            value.unwrap_or(&setting.key),
            setting.consequence,
            setting.fix
        );
        let note = ConfigImportWarning::new(&setting.location, text);
        self.development
            .push(note.unsupported_with_risk(&setting.key, value, setting.is_harmful));
        self.refused_in_production.push(setting);
    }

    /// Returns a valid value. An invalid one matters only in development.
    pub(super) fn in_development<T>(&mut self, value: Checked<T>) -> Option<T> {
        value
            .map_err(|warning| self.development.push(warning.for_dropped_value()))
            .ok()
    }

    /// Returns a valid value. An invalid one is a dropped input.
    pub(super) fn input<T>(&mut self, value: Checked<T>) -> Option<T> {
        self.dropped_inputs.extend(value.as_ref().err().cloned());
        self.in_development(value)
    }

    /// Returns a valid limit or privilege that both development and production apply.
    pub(super) fn restriction<T>(&mut self, value: Checked<T>) -> Option<T> {
        self.invalid_values.extend(value.as_ref().err().cloned());
        self.in_development(value)
    }

    /// Returns a valid value. An invalid one is an error of the project.
    pub(super) fn require<T>(&mut self, value: Checked<T>) -> Option<T> {
        value.map_err(|error| self.errors.push(error)).ok()
    }
}
