//! Builds the environment variables of a command from several sources, in the documented order of precedence.
//! The command inherits a variable from vagga's own environment only if one of the sources passes it on.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use common::container::program::DEFAULT_SEARCH_PATH;
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_base::{environ_file, fetch, proxies};
use vagga_project::config::VaggaSettings;
use vagga_project::container::host_integration;

use super::volumes::PROJECT_MOUNT_POINT;

/// Loopback host names and addresses, which must bypass any proxy.
pub const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Prefix that passes an environment variable from the host to the command: `VAGGAENV_X` becomes `X`.
const FORWARD_PREFIX: &[u8] = b"VAGGAENV_";

/// The environment of a command, except for the contents of `environ-file`, which can only be read inside the
/// container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LayeredCommandEnvVars {
    /// Variables that `environ-file` can override.
    pub defaults: EnvironmentVariableMap,
    /// Path of `environ-file` inside the container.
    pub file: Option<PathBuf>,
    /// Variables that take precedence over `environ-file`.
    pub overrides: EnvironmentVariableMap,
}

impl LayeredCommandEnvVars {
    /// Returns the final environment, given the variables from `environ-file`. Must be called after entering
    /// the container's root.
    pub fn merge(&self, file: EnvironmentVariableMap) -> EnvironmentVariableMap {
        let mut all = self.defaults.clone();
        all.extend(file);
        all.extend(self.overrides.clone());
        host_integration::yield_to_custom_certificates(&mut all);
        all
    }

    /// Reads an `environ-file` below `/work` from the host, for a container that does not mount the project.
    pub fn load_project_file(&mut self, project: &Path) -> Result<(), VaggaError> {
        if let Some(Ok(path)) = self
            .file
            .as_ref()
            .map(|file| file.strip_prefix(PROJECT_MOUNT_POINT))
        {
            self.defaults.extend(environ_file::read(project, path)?);
            self.file = None;
        }
        Ok(())
    }

    /// Adds `hosts` to `no_proxy` if the caller's proxy variables are passed to the command.
    pub fn bypass_proxy_for(&mut self, hosts: &[&str]) {
        let no_proxy = OsStr::new("no_proxy");
        let is_proxy = |name: &&str| no_proxy != *name && self.defaults.contains_key(OsStr::new(name));
        if !proxies::PROXY_VARIABLES.iter().any(is_proxy) {
            return;
        }
        let old = self
            .defaults
            .get(no_proxy)
            .and_then(|list| list.to_str())
            .unwrap_or_default();
        let existing: Vec<&str> = old.split(',').map(str::trim).collect();
        let new = hosts.iter().copied().filter(|host| !existing.contains(host));
        if !existing.contains(&"*") {
            let all: Vec<&str> = existing
                .iter()
                .copied()
                .filter(|host| !host.is_empty())
                .chain(new)
                .collect();
            let all = all.join(",");
            self.defaults.insert(no_proxy.into(), all.into());
        }
    }
}

/// The environment variables that the configuration defines for one process, by source.
#[derive(Debug, Clone, Copy)]
pub struct ConfiguredEnvVars<'a> {
    /// Variables from the container's base image.
    pub image: &'a BTreeMap<String, String>,
    /// The container's `environ-file`.
    pub file: Option<&'a PathBuf>,
    /// The container's `environ`.
    pub container: &'a BTreeMap<String, String>,
    /// The command's `environ`.
    pub command: &'a BTreeMap<String, String>,
    /// Variables with the highest precedence: the command's parsed command-line options, and the names of the
    /// service and its service group.
    pub fixed: &'a [(String, String)],
}

/// Combines the environment variables of a command from all sources. From lowest to highest precedence, the
/// sources are: vagga's defaults, the OCI image, `environ-file`, the container, the command,
/// `propagate-environ`, the settings, `VAGGAENV_*`, `-e`, `-E` and the command's parsed command-line options.
pub fn combine_layers(
    caller_env: &[(OsString, OsString)],
    settings: &VaggaSettings,
    globals: &VaggaGlobalOptions,
    configured: ConfiguredEnvVars<'_>,
) -> LayeredCommandEnvVars {
    let mut high_precedence = EnvironmentVariableMap::new();
    high_precedence.extend(to_os_strings(configured.container));
    high_precedence.extend(to_os_strings(configured.command));
    high_precedence.extend(
        caller_env
            .iter()
            .filter(|(name, _)| settings.propagates(name))
            .cloned(),
    );
    high_precedence.extend(to_os_strings(&settings.environ));
    high_precedence.extend(command_line_overrides(caller_env, globals));
    high_precedence.extend(configured.fixed.iter().map(|(n, v)| (n.into(), v.into())));
    let mut low_precedence = automatic_variables(caller_env, settings);
    low_precedence.extend(to_os_strings(configured.image));
    LayeredCommandEnvVars {
        defaults: low_precedence,
        file: configured.file.cloned(),
        overrides: high_precedence,
    }
}

/// Returns the environment variables that every process gets: `TERM`, `PATH`, and the variables for the
/// host's proxies and CA certificates.
fn automatic_variables(
    caller_env: &[(OsString, OsString)],
    settings: &VaggaSettings,
) -> EnvironmentVariableMap {
    let mut out = EnvironmentVariableMap::new();
    let term = find_variable(caller_env, "TERM".as_ref()).unwrap_or("dumb".as_ref());
    out.insert("TERM".into(), term.into());
    out.insert("PATH".into(), DEFAULT_SEARCH_PATH.into());
    let get = |name: &str| {
        find_variable(caller_env, name.as_ref())?
            .to_str()
            .map(String::from)
    };
    let certificates = fetch::ca_bundle().map(|_| host_integration::CA_BUNDLE_PATH);
    let session = host_integration::variables(settings.proxy_env_vars, certificates, &get).into_iter();
    out.extend(session.map(|(name, value)| (name.into(), value.into())));
    out
}

/// Returns the environment variables set through `VAGGAENV_*` and vagga's `-e` and `-E` options. `-E X`
/// without a value removes `X` from the result.
fn command_line_overrides(
    caller_env: &[(OsString, OsString)],
    globals: &VaggaGlobalOptions,
) -> EnvironmentVariableMap {
    let mut out = EnvironmentVariableMap::new();
    for (name, value) in caller_env {
        match name.as_bytes().strip_prefix(FORWARD_PREFIX) {
            Some(name) if !name.is_empty() => {
                out.insert(OsString::from_vec(name.to_vec()), value.clone());
            }
            _ => {}
        }
    }
    for name in &globals.use_env {
        let value = find_variable(caller_env, name.as_ref()).unwrap_or_default();
        out.insert(name.into(), value.into());
    }
    for (name, value) in &globals.environ {
        match value {
            Some(value) => out.insert(name.into(), value.into()),
            None => out.remove(OsStr::new(name)),
        };
    }
    out
}

fn find_variable<'a>(variables: &'a [(OsString, OsString)], name: &OsStr) -> Option<&'a OsStr> {
    variables
        .iter()
        .find_map(|(n, value)| (n == name).then_some(value.as_os_str()))
}

fn to_os_strings(map: &BTreeMap<String, String>) -> impl Iterator<Item = (OsString, OsString)> + '_ {
    map.iter().map(|(name, value)| (name.into(), value.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller_env(vars: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        vars.iter().map(|(n, v)| (n.into(), v.into())).collect()
    }

    fn map(vars: &[(&str, &str)]) -> BTreeMap<String, String> {
        vars.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect()
    }

    /// Returns the test variables for the source of environment variables with the given `precedence`. Each
    /// source also sets the variables of all lower sources. For example, the variable `L3` is set by sources
    /// 3 and above.
    fn layer_variables(precedence: usize) -> BTreeMap<String, String> {
        (1..=precedence)
            .map(|n| (format!("L{n}"), precedence.to_string()))
            .collect()
    }

    #[test]
    fn layers_have_documented_precedence() {
        let mut from_caller: Vec<_> = (1..=4)
            .map(|n| (OsString::from(format!("L{n}")), "4".into()))
            .collect();
        from_caller.extend((1..=6).map(|n| (format!("VAGGAENV_L{n}").into(), "6".into())));
        from_caller.push(("E7".into(), "7".into()));
        let settings = VaggaSettings {
            propagate_environ: vec!["L*".into()],
            environ: layer_variables(5),
            ..VaggaSettings::default()
        };
        let globals = VaggaGlobalOptions {
            use_env: vec!["E7".into()],
            environ: vec![("E7".into(), Some("8".into())), ("L6".into(), None)],
            ..VaggaGlobalOptions::default()
        };
        let (container, command) = (layer_variables(2), layer_variables(3));
        let fixed = [("VAGGAOPT_X".to_string(), "9".to_string())];
        let environ = combine_layers(
            &from_caller,
            &settings,
            &globals,
            ConfiguredEnvVars {
                image: &map(&[("L1", "image"), ("I", "image")]),
                file: None,
                container: &container,
                command: &command,
                fixed: &fixed,
            },
        );
        let all = environ.merge(EnvironmentVariableMap::from([
            ("L1".into(), "1".into()),
            ("F".into(), "1".into()),
        ]));
        let get = |name: &str| all.get(OsStr::new(name)).map(|v| v.to_str().unwrap());
        assert_eq!(get("L1"), Some("6"));
        assert_eq!(get("L5"), Some("6"));
        assert_eq!(get("I"), Some("image"));
        assert_eq!(get("L6"), None, "-E L6 cancels VAGGAENV_L6");
        assert_eq!(get("E7"), Some("8"));
        assert_eq!(get("F"), Some("1"));
        assert_eq!(get("VAGGAOPT_X"), Some("9"));
        assert_eq!(get("PATH"), Some(DEFAULT_SEARCH_PATH));
        assert_eq!(get("TERM"), Some("dumb"));
    }

    #[test]
    fn settings_override_propagated_variables() {
        let settings = VaggaSettings {
            propagate_environ: vec!["A".into()],
            environ: map(&[("A", "settings")]),
            ..VaggaSettings::default()
        };
        let none = BTreeMap::new();
        let c = ConfiguredEnvVars {
            image: &none,
            file: None,
            container: &none,
            command: &none,
            fixed: &[],
        };
        let environ = combine_layers(
            &caller_env(&[("A", "caller")]),
            &settings,
            &VaggaGlobalOptions::default(),
            c,
        );
        assert_eq!(environ.overrides[OsStr::new("A")], "settings");
    }

    #[test]
    fn proxy_variables_are_lowercased_and_can_be_disabled() {
        let vars = caller_env(&[
            ("http_proxy", "p"),
            ("HTTP_PROXY", "P"),
            ("HTTPS_PROXY", "S"),
            ("HOME", "/h"),
            ("TERM", "x"),
        ]);
        let mut settings = VaggaSettings::default();
        // The certificate variables depend on the host, so ignore them.
        let automatic = |settings: &VaggaSettings| {
            let mut all = automatic_variables(&vars, settings);
            all.retain(|_, value| value != host_integration::CA_BUNDLE_PATH);
            all
        };
        let with = automatic(&settings);
        assert_eq!(with[OsStr::new("http_proxy")], "p");
        assert_eq!(with[OsStr::new("https_proxy")], "S");
        assert_eq!(with[OsStr::new("TERM")], "x");
        assert_eq!(with.len(), 4);
        settings.proxy_env_vars = false;
        assert_eq!(automatic(&settings).len(), 2);
    }

    #[test]
    fn other_services_bypass_the_proxy() {
        let list = |variables: &[(&str, &str)]| {
            let below = variables.iter().map(|(n, v)| (n.into(), v.into())).collect();
            let mut environ = LayeredCommandEnvVars {
                defaults: below,
                ..LayeredCommandEnvVars::default()
            };
            environ.bypass_proxy_for(&["localhost", "db"]);
            let found = environ.defaults.get(OsStr::new("no_proxy"));
            found.map(|list| list.to_str().unwrap().to_string())
        };
        let proxy = ("http_proxy", "http://proxy");
        assert_eq!(list(&[proxy]).unwrap(), "localhost,db");
        assert_eq!(list(&[proxy, ("no_proxy", "x, db")]).unwrap(), "x,db,localhost");
        assert_eq!(list(&[proxy, ("no_proxy", "*")]).unwrap(), "*");
        assert_eq!(list(&[("no_proxy", "x")]).unwrap(), "x");
        assert_eq!(list(&[]), None);
    }

    #[test]
    fn unset_variable_passed_with_e_flag_is_empty() {
        let globals = VaggaGlobalOptions {
            use_env: vec!["UNSET".into()],
            ..VaggaGlobalOptions::default()
        };
        assert_eq!(command_line_overrides(&[], &globals)[OsStr::new("UNSET")], "");
    }
}
