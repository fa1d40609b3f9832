//! Builds the environment of a command from the documented layers. The caller's environment variables are
//! only inherited if a layer passes them on.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use crate::vagga::config::Settings;
use crate::vagga::fetch;
use crate::vagga::options::Globals;
use crate::vagga::program::Variables;
use crate::vagga::proxies;
use crate::vagga::session;

/// The value of `PATH` if the container does not set one.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Loopback host names and addresses, which must bypass any proxy.
pub const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Prefix that forwards an environment variable of the caller: `VAGGAENV_X` becomes `X`.
const PREFIX: &[u8] = b"VAGGAENV_";

/// The environment of a command, except for the contents of `environ-file`, which can only be read inside the
/// container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Environ {
    /// Variables that `environ-file` can override.
    pub below: Variables,
    /// Path of `environ-file` inside the container.
    pub file: Option<PathBuf>,
    /// Variables that take precedence over `environ-file`.
    pub above: Variables,
}

impl Environ {
    /// Returns the final environment, given the variables from `environ-file`. Must be called after entering
    /// the container's root.
    pub fn merge(&self, file: Variables) -> Variables {
        let mut all = self.below.clone();
        all.extend(file);
        all.extend(self.above.clone());
        session::defer(&mut all);
        all
    }

    /// Adds `hosts` to `no_proxy` if the caller's proxy variables are passed to the command.
    pub fn reach_directly(&mut self, hosts: &[&str]) {
        let no_proxy = OsStr::new("no_proxy");
        let is_proxy = |name: &&str| no_proxy != *name && self.below.contains_key(OsStr::new(name));
        if !proxies::NAMES.iter().any(is_proxy) {
            return;
        }
        let old = self
            .below
            .get(no_proxy)
            .and_then(|list| list.to_str())
            .unwrap_or_default();
        let known: Vec<&str> = old.split(',').map(str::trim).collect();
        let new = hosts.iter().copied().filter(|host| !known.contains(host));
        if !known.contains(&"*") {
            let all: Vec<&str> = known
                .iter()
                .copied()
                .filter(|host| !host.is_empty())
                .chain(new)
                .collect();
            let all = all.join(",");
            self.below.insert(no_proxy.into(), all.into());
        }
    }
}

/// The environment variables that the configuration defines for one process, by source.
#[derive(Debug, Clone, Copy)]
pub struct Configured<'a> {
    /// Variables from the container's base image.
    pub image: &'a BTreeMap<String, String>,
    /// The container's `environ-file`.
    pub file: Option<&'a PathBuf>,
    /// The container's `environ`.
    pub container: &'a BTreeMap<String, String>,
    /// The command's `environ`.
    pub command: &'a BTreeMap<String, String>,
    /// Variables with the highest precedence: parsed options, and the names of the service and its group.
    pub fixed: &'a [(String, String)],
}

/// Combines the environment layers. From lowest to highest precedence, they are: automatic variables, the OCI
/// image, `environ-file`, the container, the command, `propagate-environ`, settings, `VAGGAENV_*`, `-e`, `-E`
/// and parsed options.
pub fn layers(
    caller: &[(OsString, OsString)],
    settings: &Settings,
    globals: &Globals,
    c: Configured<'_>,
) -> Environ {
    let mut above = Variables::new();
    above.extend(strings(c.container));
    above.extend(strings(c.command));
    above.extend(
        caller
            .iter()
            .filter(|(name, _)| settings.propagates(name))
            .cloned(),
    );
    above.extend(strings(&settings.environ));
    above.extend(overrides(caller, globals));
    above.extend(c.fixed.iter().map(|(n, v)| (n.into(), v.into())));
    let mut below = automatic(caller, settings);
    below.extend(strings(c.image));
    Environ {
        below,
        file: c.file.cloned(),
        above,
    }
}

/// Returns the variables that every process gets: `TERM`, `PATH` and the host's session variables, such as
/// proxies and certificates.
fn automatic(caller: &[(OsString, OsString)], settings: &Settings) -> Variables {
    let mut out = Variables::new();
    let term = find(caller, "TERM".as_ref()).unwrap_or("dumb".as_ref());
    out.insert("TERM".into(), term.into());
    out.insert("PATH".into(), DEFAULT_PATH.into());
    let get = |name: &str| find(caller, name.as_ref())?.to_str().map(String::from);
    let certificates = fetch::ca_bundle().map(|_| session::CERTIFICATES);
    let session = session::variables(settings.proxy_env_vars, certificates, &get).into_iter();
    out.extend(session.map(|(name, value)| (name.into(), value.into())));
    out
}

/// Returns the variables set by `VAGGAENV_*`, `-e` and `-E`. `-E X` without a value removes `X` from the
/// result.
fn overrides(caller: &[(OsString, OsString)], globals: &Globals) -> Variables {
    let mut out = Variables::new();
    for (name, value) in caller {
        match name.as_bytes().strip_prefix(PREFIX) {
            Some(name) if !name.is_empty() => {
                out.insert(OsString::from_vec(name.to_vec()), value.clone());
            }
            _ => {}
        }
    }
    for name in &globals.use_env {
        let value = find(caller, name.as_ref()).unwrap_or_default();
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

fn find<'a>(variables: &'a [(OsString, OsString)], name: &OsStr) -> Option<&'a OsStr> {
    variables
        .iter()
        .find_map(|(n, value)| (n == name).then_some(value.as_os_str()))
}

fn strings(map: &BTreeMap<String, String>) -> impl Iterator<Item = (OsString, OsString)> + '_ {
    map.iter().map(|(name, value)| (name.into(), value.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(vars: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        vars.iter().map(|(n, v)| (n.into(), v.into())).collect()
    }

    fn map(vars: &[(&str, &str)]) -> BTreeMap<String, String> {
        vars.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect()
    }

    /// Returns the variables of the layer with the given precedence. Each layer also sets the variables of
    /// all lower layers, so `L3` is set by layers 3 and above.
    fn layered(strongest: usize) -> BTreeMap<String, String> {
        (1..=strongest)
            .map(|n| (format!("L{n}"), strongest.to_string()))
            .collect()
    }

    #[test]
    fn layers_rank_as_documented() {
        let mut from_caller: Vec<_> = (1..=4)
            .map(|n| (OsString::from(format!("L{n}")), "4".into()))
            .collect();
        from_caller.extend((1..=6).map(|n| (format!("VAGGAENV_L{n}").into(), "6".into())));
        from_caller.push(("E7".into(), "7".into()));
        let settings = Settings {
            propagate_environ: vec!["L*".into()],
            environ: layered(5),
            ..Settings::default()
        };
        let globals = Globals {
            use_env: vec!["E7".into()],
            environ: vec![("E7".into(), Some("8".into())), ("L6".into(), None)],
            ..Globals::default()
        };
        let (container, command) = (layered(2), layered(3));
        let fixed = [("VAGGAOPT_X".to_string(), "9".to_string())];
        let environ = layers(
            &from_caller,
            &settings,
            &globals,
            Configured {
                image: &map(&[("L1", "image"), ("I", "image")]),
                file: None,
                container: &container,
                command: &command,
                fixed: &fixed,
            },
        );
        let all = environ.merge(Variables::from([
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
        assert_eq!(get("PATH"), Some(DEFAULT_PATH));
        assert_eq!(get("TERM"), Some("dumb"));
    }

    #[test]
    fn settings_outrank_propagated_variables() {
        let settings = Settings {
            propagate_environ: vec!["A".into()],
            environ: map(&[("A", "settings")]),
            ..Settings::default()
        };
        let none = BTreeMap::new();
        let c = Configured {
            image: &none,
            file: None,
            container: &none,
            command: &none,
            fixed: &[],
        };
        let environ = layers(&caller(&[("A", "caller")]), &settings, &Globals::default(), c);
        assert_eq!(environ.above[OsStr::new("A")], "settings");
    }

    #[test]
    fn proxies_get_small_letters_and_can_be_switched_off() {
        let vars = caller(&[
            ("http_proxy", "p"),
            ("HTTP_PROXY", "P"),
            ("HTTPS_PROXY", "S"),
            ("HOME", "/h"),
            ("TERM", "x"),
        ]);
        let mut settings = Settings::default();
        // The certificate variables depend on the host, so ignore them.
        let automatic = |settings: &Settings| {
            let mut all = automatic(&vars, settings);
            all.retain(|_, value| value != session::CERTIFICATES);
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
    fn neighbours_are_reached_without_the_proxy() {
        let list = |variables: &[(&str, &str)]| {
            let below = variables.iter().map(|(n, v)| (n.into(), v.into())).collect();
            let mut environ = Environ {
                below,
                ..Environ::default()
            };
            environ.reach_directly(&["localhost", "db"]);
            let found = environ.below.get(OsStr::new("no_proxy"));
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
    fn unset_variable_given_by_e_is_empty() {
        let globals = Globals {
            use_env: vec!["UNSET".into()],
            ..Globals::default()
        };
        assert_eq!(overrides(&[], &globals)[OsStr::new("UNSET")], "");
    }
}
