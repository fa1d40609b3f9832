//! The result of a translation into vagga configuration.

use std::io;

use sys::path::{is_escape_error, ConfinedRootDir};
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

/// Size limit for an imported file.
const MAX_FILE_BYTES: u64 = 1 << 20;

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

/// A generated `vagga.yaml` and the messages to show to the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GeneratedVaggaConfig {
    /// Contents of `vagga.yaml`.
    pub text: String,
    /// Descriptions of the settings that vagga does not support or handles differently.
    pub notes: Vec<String>,
    /// The command line that the user should run first.
    pub first_command: String,
    /// Problems that the user can fix, such as unset variables.
    pub warnings: Vec<String>,
    /// The Compose files that were translated, without those that they include.
    pub compose_files: Vec<String>,
    /// The variables and `env_file`s whose values were copied into `text`.
    pub copied_values: Vec<String>,
    /// The volumes that the Compose file declares as `external`. `vagga _down -v` keeps them.
    pub external_volume_names: Vec<String>,
    /// The settings of each Compose service that `text` cannot express.
    pub services: std::collections::BTreeMap<String, crate::declared::DeclaredService>,
}

impl GeneratedVaggaConfig {
    /// Returns the warning for a command whose output contains this configuration.
    pub fn copied_values_warning(&self) -> Option<String> {
        let names = self.copied_values.join(", ");
        (!names.is_empty()).then(|| {
            format!("the output can contain your values of {names}; do not publish it if they are secrets")
        })
    }
}

/// Returns the container key that deletes old images and layers, so that rebuilds do not fill the disk.
pub fn auto_clean() -> GeneratedYamlMappingEntry {
    GeneratedYamlMappingEntry::new("auto-clean", GeneratedYamlValue::boolean(true))
}

/// Reads a UTF-8 file inside the project. Returns `None` if it does not exist.
pub fn read_project_file(project: &ConfinedRootDir, path: &str) -> Result<Option<String>, String> {
    use io::Read;
    let mut bytes = Vec::new();
    let file = match project.read_inside(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) if is_escape_error(&e) => {
            return Err(format!(
                "{path}: the path points outside the project; copy the file into the project"
            ))
        }
        Err(e) => return Err(format!("cannot read {path}: {e}")),
        Ok(file) => file,
    };
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| format!("cannot read {path}: {e}"))?;
    match String::from_utf8(bytes) {
        Ok(text) if text.len() as u64 <= MAX_FILE_BYTES => Ok(Some(text)),
        Ok(_) => Err(format!(
            "{path}: the file is larger than {MAX_FILE_BYTES} bytes, which is the limit for an import; check that it \
             is the right file"
        )),
        Err(_) => Err(format!(
            "{path}: the file is not valid UTF-8; convert it to UTF-8"
        )),
    }
}
