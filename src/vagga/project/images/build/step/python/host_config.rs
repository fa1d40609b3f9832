//! Reads the host's pip index settings. Builds use the same package index unless the project configures its
//! own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The pip options that are forwarded to the container, each with its environment variable.
const FORWARDED_OPTIONS: [(&str, &str); 4] = [
    ("index-url", "PIP_INDEX_URL"),
    ("extra-index-url", "PIP_EXTRA_INDEX_URL"),
    ("trusted-host", "PIP_TRUSTED_HOST"),
    ("timeout", "PIP_DEFAULT_TIMEOUT"),
];

/// Configuration sections that apply to `pip install`, lowest precedence first.
const SECTIONS: [&str; 2] = ["global", "install"];

/// Returns pip's environment variables for the container, based on the caller's environment and the host's
/// configuration files.
pub fn index_environment() -> Vec<(String, String)> {
    let get_env = |name: &str| std::env::var(name).ok();
    let texts = config_files(&get_env, &|path| path.exists())
        .into_iter()
        .filter_map(|file| std::fs::File::open(file).and_then(common::text::read).ok());
    merge_settings(texts, &get_env)
}

/// Returns the paths of the host's pip configuration files, lowest precedence first. See "Configuration" in
/// pip's documentation.
fn config_files(get_env: &dyn Fn(&str) -> Option<String>, exists: &dyn Fn(&Path) -> bool) -> Vec<PathBuf> {
    let non_empty_env = |name: &str| get_env(name).filter(|value| !value.trim().is_empty());
    let explicit_file = non_empty_env("PIP_CONFIG_FILE").map(PathBuf::from);
    if explicit_file.as_deref() == Some(Path::new("/dev/null")) {
        return Vec::new();
    }
    let shared = non_empty_env("XDG_CONFIG_DIRS").unwrap_or_else(|| "/etc/xdg".into());
    let mut all: Vec<PathBuf> = shared
        .split(':')
        .map(|dir| Path::new(dir).join("pip/pip.conf"))
        .collect();
    all.push("/etc/pip.conf".into());
    // An existing `PIP_CONFIG_FILE` replaces the per-user configuration files.
    if !explicit_file.as_deref().is_some_and(exists) {
        let home = non_empty_env("HOME").map(PathBuf::from);
        all.extend(home.iter().map(|home| home.join(".pip/pip.conf")));
        let config = non_empty_env("XDG_CONFIG_HOME").map(PathBuf::from);
        let config = config.or_else(|| home.map(|home| home.join(".config")));
        all.extend(config.map(|dir| dir.join("pip/pip.conf")));
    }
    all.extend(explicit_file);
    all
}

fn merge_settings(
    texts: impl Iterator<Item = String>,
    get_env: &dyn Fn(&str) -> Option<String>,
) -> Vec<(String, String)> {
    let mut settings = BTreeMap::new();
    for text in texts {
        settings.extend(parse(&text));
    }
    let configured_value = |option: &str| {
        let mut sections = SECTIONS.iter().rev();
        sections.find_map(|section| settings.get(&(section.to_string(), option.to_string())).cloned())
    };
    FORWARDED_OPTIONS
        .iter()
        .filter_map(|(option, name)| {
            let value = get_env(name).or_else(|| configured_value(option));
            value.filter(|v| !v.is_empty()).map(|v| (name.to_string(), v))
        })
        .collect()
}

/// Parses a `pip.conf` into values keyed by section and option. Continuation lines are joined with spaces.
fn parse(text: &str) -> BTreeMap<(String, String), String> {
    let mut settings: BTreeMap<(String, String), String> = BTreeMap::new();
    let (mut section, mut last) = (String::new(), None);
    for line in text.lines() {
        let trimmed = line.trim();
        if trimmed.is_empty() || trimmed.starts_with(['#', ';']) {
            continue;
        }
        let continued = last.as_ref().filter(|_| line.starts_with(char::is_whitespace));
        if let Some(value) = continued.and_then(|key| settings.get_mut(key)) {
            value.push(' ');
            value.push_str(trimmed);
            *value = value.trim().to_string();
        } else if let Some(name) = trimmed.strip_prefix('[').and_then(|s| s.split(']').next()) {
            section = name.to_string();
            last = None;
        } else if let Some((name, value)) = trimmed.split_once(['=', ':']) {
            let name = name.trim().to_lowercase().replace('_', "-");
            let key = (section.clone(), name.trim_start_matches("--").to_string());
            settings.insert(key.clone(), value.trim().to_string());
            last = Some(key);
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env_from_configs(texts: &[&str]) -> Vec<(String, String)> {
        merge_settings(texts.iter().map(ToString::to_string), &|_| None)
    }

    #[test]
    fn reads_global_and_install_sections() {
        let text = "; c\n[global]\ncert = /x\nIndex_URL = https://a/simple\nextra-index-url =\n  https://b\n\n  https://c\n\
                    [freeze]\nindex-url = no\n";
        let pair = |name: &str, value: &str| (name.to_string(), value.to_string());
        let extra = pair("PIP_EXTRA_INDEX_URL", "https://b https://c");
        assert_eq!(
            env_from_configs(&[text]),
            [pair("PIP_INDEX_URL", "https://a/simple"), extra.clone()]
        );
        // Options in the `[install]` section override those in `[global]`, regardless of the order of the
        // configuration files.
        let install = "[install]\nindex-url = https://i\n";
        assert_eq!(
            env_from_configs(&[install, text]),
            [pair("PIP_INDEX_URL", "https://i"), extra]
        );
    }

    #[test]
    fn searches_the_same_config_files_as_pip() {
        let files_for = |env_vars: &[(&str, &str)]| {
            let get_env = |name: &str| {
                let entry = env_vars.iter().find(|(n, _)| *n == name);
                entry.map(|(_, value)| value.to_string())
            };
            let all = config_files(&get_env, &|path| path == Path::new("/own"));
            let all: Vec<String> = all.iter().map(|path| path.display().to_string()).collect();
            all.join(" ")
        };
        let home = ("HOME", "/h");
        assert_eq!(
            files_for(&[home]),
            "/etc/xdg/pip/pip.conf /etc/pip.conf /h/.pip/pip.conf /h/.config/pip/pip.conf"
        );
        assert_eq!(
            files_for(&[home, ("XDG_CONFIG_HOME", "/c"), ("XDG_CONFIG_DIRS", "/x:/y")]),
            "/x/pip/pip.conf /y/pip/pip.conf /etc/pip.conf /h/.pip/pip.conf /c/pip/pip.conf"
        );
        assert_eq!(
            files_for(&[home, ("PIP_CONFIG_FILE", "/own")]),
            "/etc/xdg/pip/pip.conf /etc/pip.conf /own"
        );
        assert_eq!(files_for(&[home, ("PIP_CONFIG_FILE", "/dev/null")]), "");
    }
}
