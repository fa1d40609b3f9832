//! Selects the cluster that vagga and verwalter address in a directory, from the user's vagga settings.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::config::YamlDocument;
use crate::config::reference::dashed;

/// The user's settings files, relative to `$HOME`. A later file overrides an earlier one.
pub const USER_SETTINGS_FILES: [&str; 3] = [
    ".config/vagga/settings.yaml",
    ".vagga/settings.yaml",
    ".vagga.yaml",
];
/// The environment variable with settings in YAML, which override the files.
pub const SETTINGS_VARIABLE: &str = "VAGGA_SETTINGS";
/// A project's main configuration files in order of preference. Only the first one that exists is used.
pub const MAIN_PROJECT_FILES: [&str; 2] = [".vagga/vagga.yaml", "vagga.yaml"];
/// Configuration files that are local to one checkout, highest precedence first.
pub const LOCAL_PROJECT_FILES: [&str; 3] = [".vagga/local.yaml", ".vagga.local.yaml", "vagga.local.yaml"];

const KEYS: [&str; 3] = ["deploy-to", "deploy-key", "deploy-known-hosts"];

/// Returns the nearest ancestor of `dir` that contains a vagga configuration file.
pub fn find_project_root(dir: &Path) -> Option<&Path> {
    let names = MAIN_PROJECT_FILES.iter().chain(&LOCAL_PROJECT_FILES);
    dir.ancestors()
        .find(|dir| names.clone().any(|name| dir.join(name).exists()))
}

/// The values of `deploy-to`, `deploy-key` and `deploy-known-hosts` that apply in one directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    pub destinations: Vec<String>,
    pub key: Option<PathBuf>,
    pub known_hosts: Option<PathBuf>,
    /// Whether the destinations come from the project's entry under `site-settings`.
    pub is_project_specific: bool,
}

impl ClusterSettings {
    /// Reads the settings for the absolute path `dir`. Fails if a source is invalid, because ignoring it could
    /// select another cluster.
    ///
    /// In a project with a vagga configuration file, only the `site-settings` of its root apply. Elsewhere, as in
    /// a Compose project, the nearest directory whose entry has one of these settings applies.
    pub fn select(dir: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<ClusterSettings, String> {
        let home = env("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
        let home = home.as_deref();
        let sources = read_sources(home, env(SETTINGS_VARIABLE))?;
        let has_entry = |dir: &&Path| {
            let mut entries = sources
                .iter()
                .filter_map(|(_, source)| site_entry(source, dir, home));
            entries.any(|entry| KEYS.iter().any(|key| setting(entry, key).is_some()))
        };
        let site = find_project_root(dir).or_else(|| dir.ancestors().find(has_entry));
        let mut settings = ClusterSettings::default();
        for (name, source) in &sources {
            let entry = site.and_then(|site| site_entry(source, site, home));
            settings
                .merge(source, false, home)
                .and_then(|()| entry.map_or(Ok(()), |entry| settings.merge(entry, true, home)))
                .map_err(|problem| format!("{name}: {problem}"))?;
        }
        Ok(settings)
    }

    fn merge(&mut self, mapping: &Value, is_site: bool, home: Option<&Path>) -> Result<(), String> {
        let mut names = mapping.as_object().into_iter().flat_map(|entries| entries.keys());
        let is_misspelled = |name: &&String| name.starts_with("deploy") && !KEYS.contains(&&*dashed(name));
        if let Some(name) = names.find(is_misspelled) {
            return Err(format!("unknown key {name:?}; use {}", KEYS.join(", ")));
        }
        if let Some(value) = setting(mapping, KEYS[0]) {
            let list = value
                .as_array()
                .and_then(|items| items.iter().map(scalar).collect());
            self.destinations = list.ok_or("deploy-to: expected a list, such as [ssh://alpha]")?;
            self.is_project_specific = is_site;
        }
        for (key, target) in [(KEYS[1], &mut self.key), (KEYS[2], &mut self.known_hosts)] {
            if let Some(value) = setting(mapping, key) {
                let path = scalar(value).and_then(|text| expand_home(&text, home));
                *target = Some(path.ok_or_else(|| format!("{key}: expected a path; `~` needs HOME"))?);
            }
        }
        Ok(())
    }
}

/// Returns the name and content of each source, in ascending precedence.
fn read_sources(home: Option<&Path>, variable: Option<String>) -> Result<Vec<(String, Value)>, String> {
    let paths = USER_SETTINGS_FILES
        .iter()
        .filter_map(|name| Some(home?.join(name)));
    let files = paths
        .filter(|path| path.exists())
        .map(|path| (path.display().to_string(), YamlDocument::read(&path)));
    let variable = variable.filter(|text| !text.is_empty()).map(|text| {
        let document = YamlDocument::parse(SETTINGS_VARIABLE, &text);
        (SETTINGS_VARIABLE.to_string(), document)
    });
    let to_json = |(name, document): (String, YamlDocument)| {
        if document.is_parsed() {
            return Ok((name, document.json_view()));
        }
        Err(document.into_parts().1.first_line())
    };
    files.chain(variable).map(to_json).collect()
}

fn site_entry<'a>(source: &'a Value, dir: &Path, home: Option<&Path>) -> Option<&'a Value> {
    let mut entries = setting(source, "site-settings")?.as_object()?.iter();
    let found = entries.find(|(name, _)| expand_home(name, home).as_deref() == Some(dir));
    found.map(|(_, entry)| entry)
}

fn setting<'a>(mapping: &'a Value, key: &str) -> Option<&'a Value> {
    let (_, value) = mapping
        .as_object()?
        .iter()
        .find(|(name, _)| dashed(name) == key)?;
    (!value.is_null()).then_some(value)
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Replaces a leading `~` with the home directory. Returns `None` if that is needed but unknown.
pub fn expand_home(text: &str, home: Option<&Path>) -> Option<PathBuf> {
    match Path::new(text).strip_prefix("~") {
        Ok(relative) => Some(home?.components().chain(relative.components()).collect()),
        Err(_) => Some(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    fn select(home: &Path, dir: &str, variable: &str) -> Result<ClusterSettings, String> {
        ClusterSettings::select(&home.join(dir), &|name| {
            Some(match name {
                "HOME" => home.display().to_string(),
                _ => variable.into(),
            })
        })
    }

    fn write(home: &Path, name: &str, text: &str) {
        fs::create_dir_all(home.join(name).parent().unwrap()).unwrap();
        fs::write(home.join(name), text).unwrap();
    }

    #[test]
    fn a_project_entry_applies_in_subdirectories_but_not_in_another_project() {
        let home = TestTempDir::new();
        let text = "deploy-to: [production]\nsite-settings:\n  ~/lab-1: {deploy_to: [lab]}\n  ~/lab-1/src: {verbose: true}";
        write(&home.0, ".vagga.yaml", text);
        write(&home.0, "lab-1/nested/vagga.yaml", "");
        for (dir, expected) in [
            ("lab-1", "lab"),
            ("lab-1/src/deep", "lab"),
            ("lab-1/nested/src", "production"),
            ("lab-12", "production"),
        ] {
            let settings = select(&home.0, dir, "").unwrap();
            assert_eq!(settings.destinations, [expected], "{dir}");
            assert_eq!(settings.is_project_specific, expected == "lab");
        }
    }

    #[test]
    fn each_setting_comes_from_the_last_source_that_has_it() {
        let home = TestTempDir::new();
        write(
            &home.0,
            USER_SETTINGS_FILES[0],
            "{deploy-to: [a], deploy-key: ~/key}",
        );
        write(&home.0, USER_SETTINGS_FILES[1], "# Empty.\n");
        write(&home.0, USER_SETTINGS_FILES[2], "deploy-to: [b]");
        assert_eq!(select(&home.0, "", "").unwrap().destinations, ["b"]);
        let settings = select(&home.0, "", "deploy-to: [c]").unwrap();
        assert_eq!(settings.destinations, ["c"]);
        assert_eq!(settings.key, Some(home.0.join("key")));
    }

    #[test]
    fn invalid_settings_select_no_cluster() {
        let home = TestTempDir::new();
        write(&home.0, ".vagga.yaml", "deploy-to: [production]");
        for text in ["deploy-to: [", "deploy-to: lab", "deploy-too: [lab]"] {
            let error = select(&home.0, "", text).unwrap_err();
            assert!(error.contains(SETTINGS_VARIABLE), "{error}");
        }
    }
}
