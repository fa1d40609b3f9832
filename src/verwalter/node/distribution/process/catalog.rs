//! Remembers the last valid settings of each application in `STORAGE/carry/applications.json`, so that an
//! invalid sandbox file does not stop its application, even after a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::config::document::read_limited;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::sandboxes;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::distribution::sandbox_rules::{self, ApplicationSettingsByName};

use crate::distribution::store::{load_state, save_state};

/// The path and the content of each sandbox file by name, or `None` for an unreadable file.
type SandboxFileContents = BTreeMap<String, Option<(PathBuf, Vec<u8>)>>;

#[derive(Debug)]
pub struct LocalApplicationCatalog {
    file: PathBuf,
    pub settings: ApplicationSettingsByName,
    /// The error of each invalid sandbox, by name.
    pub errors: BTreeMap<String, String>,
    /// The image settings of each valid sandbox, also of those without the key `application`.
    pub image_settings: BTreeMap<String, SandboxImageSettings>,
    /// The files from which the settings were parsed. `None` if the directory was unreadable.
    parsed_files: Option<SandboxFileContents>,
}

impl LocalApplicationCatalog {
    pub fn open(file: &Path) -> LocalApplicationCatalog {
        LocalApplicationCatalog {
            file: file.into(),
            settings: load_state(file),
            errors: BTreeMap::new(),
            image_settings: BTreeMap::new(),
            parsed_files: None,
        }
    }

    pub fn get(&self, application: &str) -> Option<&ApplicationSettings> {
        self.settings.get(application)
    }

    /// Returns the parent of a copy.
    pub fn parent_of(&self, application: &str) -> Option<&String> {
        self.get(application)?.copy_of.as_ref()
    }

    /// Parses the sandbox files again if they have changed.
    pub fn refresh(&mut self) {
        self.refresh_from(&LithosDirectories::of_this_host().sandboxes);
    }

    fn refresh_from(&mut self, dir: &Path) {
        let files = read_files(dir);
        // A conflict may disappear in a second scan, because its result depends on the previous settings.
        if files.is_some() && files == self.parsed_files && self.errors.is_empty() {
            return;
        }
        let named = files
            .iter()
            .flatten()
            .filter(|(name, _)| is_application_name(name));
        self.image_settings = BTreeMap::from_iter(named.filter_map(|(name, file)| {
            let (path, bytes) = file.as_ref()?;
            Some((name.clone(), SandboxImageSettings::parse(path, bytes).ok()?))
        }));
        self.parsed_files = files;
        let scanned = sandbox_rules::scan(dir, &self.settings);
        self.errors = scanned.errors;
        if scanned.applications != self.settings {
            self.settings = scanned.applications;
            save_state(&self.file, &self.settings).unwrap_or_else(|reason| log::error!("{reason}"));
        }
    }
}

/// The scan of the directory reports the errors that this function ignores.
fn read_files(dir: &Path) -> Option<SandboxFileContents> {
    let files = sandboxes::list(dir).ok()?.into_iter();
    let files = files.map(|file| {
        (
            file.name,
            read_limited(&file.path).ok().map(|bytes| (file.path, bytes)),
        )
    });
    Some(files.collect())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_changed_files_are_parsed_again() {
        let dir = TestTempDir::new();
        let write = |bridge: &str| {
            let text =
                format!("bridged-network: {{bridge: {bridge}, network: 10.1.0.0/16}}\napplication: {{}}");
            std::fs::write(dir.0.join("shop.yaml"), text).unwrap();
        };
        let mut catalog = LocalApplicationCatalog::open(&dir.0.join("applications.json"));
        write("app-1");
        catalog.refresh_from(&dir.0);
        assert_eq!(catalog.settings.remove("shop").unwrap().bridge, "app-1");
        catalog.refresh_from(&dir.0);
        assert!(catalog.settings.is_empty());
        write("app-2");
        catalog.refresh_from(&dir.0);
        assert_eq!(catalog.settings["shop"].bridge, "app-2");
    }
}
