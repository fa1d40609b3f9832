//! Reads the host's npm registry settings so that builds use the same registry.
//!
//! Credentials are not passed on, because a build runs the install scripts of third-party packages.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Returns the contents of an `.npmrc` for the container, based on the caller's environment and the host's
/// configuration files. See npmrc(5) for the files and their precedence.
pub fn registry_settings() -> String {
    let get_env = |name: &str| std::env::var(name).ok();
    let texts = config_files(&get_env)
        .into_iter()
        .filter_map(|file| std::fs::File::open(file).and_then(common::text::read).ok());
    merge_settings(texts, &get_env)
}

/// Returns the paths of the host's npm configuration files, lowest precedence first.
fn config_files(get_env: &dyn Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let env_override = |name: &str| {
        let lower = format!("npm_config_{name}");
        get_env(&lower).or_else(|| get_env(&lower.to_uppercase()))
    };
    let mut all: Vec<PathBuf> = ["/etc/npmrc", "/usr/etc/npmrc", "/usr/local/etc/npmrc"]
        .map(PathBuf::from)
        .into();
    all.extend(env_override("globalconfig").map(PathBuf::from));
    let home_npmrc = get_env("HOME").map(|home| PathBuf::from(home).join(".npmrc"));
    all.extend(env_override("userconfig").map(PathBuf::from).or(home_npmrc));
    all
}

fn merge_settings(texts: impl Iterator<Item = String>, get_env: &dyn Fn(&str) -> Option<String>) -> String {
    let mut settings = BTreeMap::new();
    for text in texts {
        settings.extend(parse(&text, get_env));
    }
    for name in ["NPM_CONFIG_REGISTRY", "npm_config_registry"] {
        if let Some(value) = get_env(name).filter(|v| !v.is_empty()) {
            settings.insert("registry".to_string(), value);
        }
    }
    settings
        .into_iter()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect()
}

/// Parses an `.npmrc` and keeps the settings that apply in a container: `registry`, `@scope:registry` and
/// `strict-ssl`.
fn parse(text: &str, get_env: &dyn Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.starts_with([';', '#', '[']))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.trim(), strip_quotes_or_comment(value.trim())))
        .filter(|(name, value)| is_forwarded_setting(name) && !value.is_empty())
        .map(|(name, value)| (name.to_string(), expand_env_vars(value, get_env)))
        .collect()
}

/// Strips the quotes from a quoted value, or the trailing comment from an unquoted one.
fn strip_quotes_or_comment(value: &str) -> &str {
    if value.starts_with(['"', '\'']) {
        value.trim_matches(['"', '\''])
    } else {
        value.split([';', '#']).next().unwrap_or(value).trim()
    }
}

fn is_forwarded_setting(name: &str) -> bool {
    name == "registry" || name == "strict-ssl" || (name.starts_with('@') && name.ends_with(":registry"))
}

/// Replaces `${NAME}` with the value of the environment variable, as npm does. References to unset variables
/// are left unchanged.
fn expand_env_vars(value: &str, get_env: &dyn Fn(&str) -> Option<String>) -> String {
    let Some((before, rest)) = value.split_once("${") else {
        return value.to_string();
    };
    let Some((name, after)) = rest.split_once('}') else {
        return value.to_string();
    };
    let replacement = get_env(name).unwrap_or_else(|| format!("${{{name}}}"));
    format!("{before}{replacement}{}", expand_env_vars(after, get_env))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_registries_but_not_credentials() {
        let get_env = |name: &str| (name == "MIRROR").then(|| "m.example".to_string());
        let text = "; c\nregistry = \"https://${MIRROR}/npm/\"\n@a:registry=https://a/${X} ; ours\n\
                    //m.example/npm/:_authToken=secret\n_auth=secret\ncache=/x\nstrict-ssl=false\n";
        let low_precedence = "registry=https://weak/\n";
        assert_eq!(
            merge_settings(
                [low_precedence.to_string(), text.to_string()].into_iter(),
                &get_env
            ),
            "@a:registry=https://a/${X}\nregistry=https://m.example/npm/\nstrict-ssl=false\n"
        );
    }

    #[test]
    fn environment_overrides_config_files() {
        let get_env = |name: &str| (name == "NPM_CONFIG_REGISTRY").then(|| "https://e/".to_string());
        let texts = ["registry=https://f/\n".to_string()];
        assert_eq!(
            merge_settings(texts.into_iter(), &get_env),
            "registry=https://e/\n"
        );
        let files = config_files(&|name| match name {
            "HOME" => Some("/h".into()),
            "NPM_CONFIG_GLOBALCONFIG" => Some("/g".into()),
            _ => None,
        });
        assert_eq!(files.last(), Some(&PathBuf::from("/h/.npmrc")));
        assert!(files.contains(&PathBuf::from("/g")));
    }
}
