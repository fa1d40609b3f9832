//! Remembers the last valid settings of each application in `STORAGE/carry/applications.json`, so that an
//! invalid sandbox file does not stop its application, even after a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{load_state, save_state};
use crate::lithos_config::master::LithosDirectories;
use crate::verwalter::applications::input::ApplicationSettings;
use crate::verwalter::distribution::application_sandboxes::{self, ApplicationSettingsByName};

#[derive(Debug)]
pub struct LocalApplicationCatalog {
    file: PathBuf,
    pub settings: ApplicationSettingsByName,
    /// The error of each invalid sandbox, by name.
    pub errors: BTreeMap<String, String>,
}

impl LocalApplicationCatalog {
    pub fn open(file: &Path) -> LocalApplicationCatalog {
        LocalApplicationCatalog {
            file: file.into(),
            settings: load_state(file),
            errors: BTreeMap::new(),
        }
    }

    pub fn get(&self, application: &str) -> Option<&ApplicationSettings> {
        self.settings.get(application)
    }

    /// Reads the sandbox files again.
    pub fn refresh(&mut self) {
        let dir = LithosDirectories::of_this_host().sandboxes;
        let scanned = application_sandboxes::scan(&dir, &self.settings);
        self.errors = scanned.errors;
        if scanned.applications != self.settings {
            self.settings = scanned.applications;
            save_state(&self.file, &self.settings).unwrap_or_else(|reason| log::error!("{reason}"));
        }
    }
}
