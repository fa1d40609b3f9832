//! Finds registry credentials in the files written by `docker login`, `podman login` and `skopeo login`
//! (containers-auth.json(5)), and through the credential helpers that these files name.
//!
//! The files are read only when a registry requests authentication. Credentials are sent only to that
//! registry and to its token server.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustc_serialize::base64::{ToBase64, STANDARD};
use serde_derive::Deserialize;

use super::helper;
use super::name::{Name, FILED};
use crate::vagga::failure::Failure;

/// Maximum size of a credentials file.
const MAX_FILE: u64 = 1 << 20;

#[derive(Debug, Default, Deserialize)]
struct File {
    auths: Option<BTreeMap<String, Entry>>,
    /// Credential helpers for specific registries, keyed by registry.
    #[serde(rename = "credHelpers")]
    helpers: Option<BTreeMap<String, String>>,
    /// The credential helper for all registries that have no specific helper.
    #[serde(rename = "credsStore")]
    store: Option<String>,
}

/// The credentials for one registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Entry {
    /// `NAME:PASSWORD` in base64, as used in `Authorization: Basic`.
    pub auth: Option<String>,
    /// A bearer token that is sent to the registry unchanged.
    #[serde(rename = "registrytoken")]
    pub token: Option<String>,
    /// An identity token, which is presented to the token server instead of a password.
    #[serde(rename = "identitytoken")]
    pub identity: Option<String>,
    username: Option<String>,
    password: Option<String>,
}

impl Entry {
    /// Creates credentials from a user name and a password.
    pub fn of_password(name: &str, password: &str) -> Entry {
        Entry {
            auth: Some(format!("{name}:{password}").as_bytes().to_base64(STANDARD)),
            ..Entry::default()
        }
    }

    /// Creates credentials from an identity token, which is exchanged for access tokens.
    pub fn of_identity(token: String) -> Entry {
        Entry {
            identity: Some(token),
            ..Entry::default()
        }
    }

    /// Returns the normalized credentials, or `None` if the entry is empty. Docker writes empty entries when
    /// a credential helper holds the secret.
    fn completed(&self) -> Option<Entry> {
        let filled = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        // Remove whitespace, because some base64 encoders wrap their output in lines.
        let auth = filled(&self.auth).map(|auth| auth.split_whitespace().collect());
        let plain = filled(&self.username).zip(filled(&self.password));
        let entry = Entry {
            auth: auth.or_else(|| Entry::of_password(&plain.as_ref()?.0, &plain.as_ref()?.1).auth),
            token: filled(&self.token),
            identity: filled(&self.identity),
            ..Entry::default()
        };
        (entry != Entry::default()).then_some(entry)
    }
}

/// Looks up the credentials for an image's repository. The first of `auth_files` that has a match wins.
///
/// Fails with the file's name if a file is invalid.
pub fn find(places: &[PathBuf], name: &Name) -> Result<Option<Entry>, Failure> {
    for path in places {
        let Some(file) = read(path)? else { continue };
        let found = lookup(&file, name).or_else(|| {
            let (program, server) = program_for(&file, name)?;
            helper::ask(program, &server)
        });
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Returns the default registry for image names without a host, if Docker has logged in to it. Docker stores
/// this registry under a distinctive key that ends in `/v1/`.
pub fn usual(places: &[PathBuf]) -> Option<String> {
    let of_key = |key: &String| {
        let host = host_of(key.strip_suffix("/v1/")?);
        host.strip_prefix(FILED).map(str::to_string)
    };
    let of_file = |path: &PathBuf| read(path).ok()??.auths?.keys().find_map(of_key);
    places.iter().find_map(of_file)
}

/// Directory in which Podman keeps the credentials of users without `XDG_RUNTIME_DIR`.
const SESSIONS: &str = "/run/containers";

/// Returns the credentials files to search: only `REGISTRY_AUTH_FILE` if it is set, otherwise the standard
/// locations. `uid` is the user's ID on the host.
pub fn places(variable: &dyn Fn(&str) -> Option<PathBuf>, uid: u32) -> Vec<PathBuf> {
    if let Some(path) = variable("REGISTRY_AUTH_FILE") {
        return vec![path];
    }
    let below = |name: &str, path: &str| variable(name).map(|dir| dir.join(path));
    let session = || Some(PathBuf::from(format!("{SESSIONS}/{uid}/auth.json")));
    [
        below("XDG_RUNTIME_DIR", "containers/auth.json").or_else(session),
        below("XDG_CONFIG_HOME", "containers/auth.json"),
        below("HOME", ".config/containers/auth.json"),
        below("DOCKER_CONFIG", "config.json"),
        below("HOME", ".docker/config.json"),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn read(path: &Path) -> Result<Option<File>, Failure> {
    let fail = |why: String| Failure::new(format!("{}: {why}", path.display()));
    let bytes = match std::fs::metadata(path).map(|m| m.len()) {
        Ok(length) if length > MAX_FILE => {
            return Err(fail(
                "the credentials file is too large; the limit is 1 MiB, so move it away and log in to the \
                 registry again"
                    .into(),
            ));
        }
        Ok(_) => std::fs::read(path),
        Err(e) => Err(e),
    };
    match bytes {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| {
            fail(format!(
                "invalid credentials file: {e}; correct it, or remove it and log in to the registry \
                 again"
            ))
        }),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        // A single `sudo podman` makes this directory inaccessible to all other users, whether or not they
        // have a file in it.
        Err(e) if e.kind() == ErrorKind::PermissionDenied && path.starts_with(SESSIONS) => Ok(None),
        // `sudo docker login` leaves unreadable files behind. Most images can be pulled without credentials.
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            log::warn!(
                "ignoring the credentials file {}: {e}; make it readable if the image requires a login",
                path.display()
            );
            Ok(None)
        }
        Err(e) => Err(fail(e.to_string())),
    }
}

/// Returns the credentials with the most specific matching key: the repository, then its parents, then the
/// host. Keys can also be URLs, as Docker writes them.
fn lookup(file: &File, name: &Name) -> Option<Entry> {
    let auths = file.auths.as_ref()?;
    let hosts = name.hosts();
    let direct = hosts.iter().find_map(|host| {
        let full = format!("{host}/{}", name.repository);
        let mut names = Path::new(&full).ancestors().filter_map(Path::to_str);
        names.find_map(|name| auths.get(name)?.completed())
    });
    let by_address = || {
        let mut entries = auths.iter().filter(|(key, _)| key.contains("://"));
        entries.find_map(|(key, entry)| is_among(&hosts, key).then(|| entry.completed())?)
    };
    direct.or_else(by_address)
}

fn host_of(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split('/').next().unwrap_or_default()
}

fn is_among(hosts: &[String], key: &str) -> bool {
    hosts.iter().any(|host| host == host_of(key))
}

/// Returns the credential helper for the registry and the server name to query, which is the key in the file
/// or else the host.
fn program_for<'f>(file: &'f File, name: &Name) -> Option<(&'f str, String)> {
    let hosts = name.hosts();
    let mut helpers = file.helpers.iter().flatten();
    let own = helpers.find(|(key, _)| is_among(&hosts, key));
    let filed = || file.auths.iter().flatten().find(|(key, _)| is_among(&hosts, key));
    let server = || filed().map_or_else(|| hosts.first().cloned(), |(key, _)| Some(key.clone()));
    own.map(|(key, program)| (program.as_str(), key.clone()))
        .or_else(|| Some((file.store.as_deref()?, server()?)))
        .filter(|(program, _)| !program.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse(text, None).unwrap()
    }

    fn file(text: &str) -> File {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn the_most_specific_entry_counts() {
        let file = file(
            r#"{"auths":{"h.example/a":{"auth":"A"},"h.example":{"auth":"H\n"},"https://hub.example/v1/":{"auth":"U"},
            "t.example":{"registrytoken":"T"},"i.example":{"auth":"","identitytoken":"I"},"empty.example":{},
            "plain.example":{"username":"bob","password":"secret"}},"credsStore":"x"}"#,
        );
        let get = |text| lookup(&file, &name(text));
        let auth = |text| get(text).and_then(|entry| entry.auth);
        assert_eq!(auth("h.example/a/b").as_deref(), Some("A"));
        assert_eq!(auth("h.example/b").as_deref(), Some("H"));
        assert_eq!(auth("hub.example/library/x").as_deref(), Some("U"));
        assert_eq!(auth("plain.example/x").as_deref(), Some("Ym9iOnNlY3JldA=="));
        assert_eq!(get("t.example/x").unwrap().token.as_deref(), Some("T"));
        assert_eq!(get("i.example/x").unwrap().identity.as_deref(), Some("I"));
        for unknown in ["empty.example/x", "www.example/h", "badh.example/a"] {
            assert_eq!(get(unknown), None, "{unknown}");
        }
        assert!(lookup(
            &serde_json::from_str(r#"{"auths":null}"#).unwrap(),
            &name("h.example/a")
        )
        .is_none());
    }

    #[test]
    fn a_login_counts_for_the_registry_behind_a_web_server() {
        let file = file(r#"{"auths":{"https://index.hub.example/v1/":{"auth":"D"}},"credsStore":"s"}"#);
        let behind = name("hub.example/debian").behind().unwrap();
        assert_eq!(lookup(&file, &behind).unwrap().auth.as_deref(), Some("D"));
        let (program, server) = program_for(&file, &behind).unwrap();
        assert_eq!((program, server.as_str()), ("s", "https://index.hub.example/v1/"));
    }

    #[test]
    fn a_program_of_its_own_goes_before_the_common_one() {
        let file = file(r#"{"credHelpers":{"h.example":"own"},"credsStore":"common"}"#);
        let ask =
            |text| program_for(&file, &name(text)).map(|(program, server)| format!("{program} {server}"));
        assert_eq!(ask("h.example/x").as_deref(), Some("own h.example"));
        assert_eq!(ask("g.example:5000/x").as_deref(), Some("common g.example:5000"));
    }

    #[test]
    fn one_variable_names_the_file() {
        let only = |name: &str| (name == "REGISTRY_AUTH_FILE").then(|| "/x".into());
        assert_eq!(places(&only, 0), [PathBuf::from("/x")]);
        let home = |name: &str| (name == "HOME").then(|| "/h".into());
        let expected = [
            "/run/containers/7/auth.json",
            "/h/.config/containers/auth.json",
            "/h/.docker/config.json",
        ];
        assert_eq!(places(&home, 7), expected.map(PathBuf::from));
    }

    #[test]
    fn a_broken_file_is_named() {
        let path = std::env::temp_dir().join(format!("vagga-auth-{}", std::process::id()));
        std::fs::write(&path, "{").unwrap();
        let error = find(std::slice::from_ref(&path), &name("h.example/r"))
            .unwrap_err()
            .message;
        std::fs::remove_file(&path).unwrap();
        assert!(error.starts_with(path.to_str().unwrap()), "{error}");
        assert_eq!(find(&[path], &name("h.example/r")), Ok(None));
    }
}
