//! Finds registry credentials in the files written by `docker login`, `podman login` and `skopeo login`
//! (containers-auth.json(5)), and through the credential helpers that these files name.
//!
//! The files are read only when a registry requests authentication. Credentials are sent only to that
//! registry and to its token server.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustc_serialize::base64::{STANDARD, ToBase64};
use serde_derive::Deserialize;
use vagga_base::failure::VaggaError;
use vagga_base::image_name::RegistryImageRef;

use super::credential_helper;

/// Maximum size of a credentials file.
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Default, Deserialize)]
struct RegistryAuthFile {
    auths: Option<BTreeMap<String, RegistryCredentials>>,
    /// Credential helpers for specific registries, keyed by registry.
    #[serde(rename = "credHelpers")]
    helpers: Option<BTreeMap<String, String>>,
    /// The credential helper for all registries that have no specific helper.
    #[serde(rename = "credsStore")]
    store: Option<String>,
}

/// The credentials for one registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct RegistryCredentials {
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

impl RegistryCredentials {
    /// Creates credentials from a user name and a password.
    pub fn from_password(name: &str, password: &str) -> RegistryCredentials {
        RegistryCredentials {
            auth: Some(format!("{name}:{password}").as_bytes().to_base64(STANDARD)),
            ..RegistryCredentials::default()
        }
    }

    /// Creates credentials from an identity token, which is exchanged for access tokens.
    pub fn from_identity_token(token: String) -> RegistryCredentials {
        RegistryCredentials {
            identity: Some(token),
            ..RegistryCredentials::default()
        }
    }

    /// Returns the normalized credentials, or `None` if the entry is empty. Docker writes empty entries when
    /// a credential helper holds the secret.
    fn normalized(&self) -> Option<RegistryCredentials> {
        let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        // Remove whitespace, because some base64 encoders wrap their output in lines.
        let auth = non_empty(&self.auth).map(|auth| auth.split_whitespace().collect());
        let plain = non_empty(&self.username).zip(non_empty(&self.password));
        let entry = RegistryCredentials {
            auth: auth
                .or_else(|| RegistryCredentials::from_password(&plain.as_ref()?.0, &plain.as_ref()?.1).auth),
            token: non_empty(&self.token),
            identity: non_empty(&self.identity),
            ..RegistryCredentials::default()
        };
        (entry != RegistryCredentials::default()).then_some(entry)
    }
}

/// Looks up the credentials for an image's repository. The first of `auth_files` that has a match wins.
///
/// Fails with the file's name if a file is invalid.
pub fn find(
    auth_files: &[PathBuf],
    name: &RegistryImageRef,
) -> Result<Option<RegistryCredentials>, VaggaError> {
    for path in auth_files {
        let Some(file) = read(path)? else { continue };
        let found = lookup(&file, name).or_else(|| {
            let (program, server) = helper_for(&file, name)?;
            credential_helper::query(program, &server)
        });
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Directory in which Podman keeps the credentials of users without `XDG_RUNTIME_DIR`.
const PODMAN_RUNTIME_DIR: &str = "/run/containers";

/// Returns the credentials files to search: only `REGISTRY_AUTH_FILE` if it is set, otherwise the standard
/// locations. `uid` is the user's ID on the host.
pub fn auth_file_paths(variable: &dyn Fn(&str) -> Option<PathBuf>, uid: u32) -> Vec<PathBuf> {
    if let Some(path) = variable("REGISTRY_AUTH_FILE") {
        return vec![path];
    }
    let under_variable = |name: &str, path: &str| variable(name).map(|dir| dir.join(path));
    let session = || Some(PathBuf::from(format!("{PODMAN_RUNTIME_DIR}/{uid}/auth.json")));
    [
        under_variable("XDG_RUNTIME_DIR", "containers/auth.json").or_else(session),
        under_variable("XDG_CONFIG_HOME", "containers/auth.json"),
        under_variable("HOME", ".config/containers/auth.json"),
        under_variable("DOCKER_CONFIG", "config.json"),
        under_variable("HOME", ".docker/config.json"),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn read(path: &Path) -> Result<Option<RegistryAuthFile>, VaggaError> {
    let fail = |reason: String| VaggaError::new(format!("{}: {reason}", path.display()));
    let bytes = match std::fs::metadata(path).map(|m| m.len()) {
        Ok(length) if length > MAX_FILE_BYTES => {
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
        // Running `sudo podman` once makes Podman's runtime directory inaccessible to all other users. Treat
        // the credentials file as missing, because the permission error occurs even if this user has no file
        // there.
        Err(e) if e.kind() == ErrorKind::PermissionDenied && path.starts_with(PODMAN_RUNTIME_DIR) => Ok(None),
        // `sudo docker login` leaves unreadable credentials files behind. Only warn, because most images can
        // be pulled without credentials.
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

/// Returns the credentials in `file` whose key matches the image `name` most specifically. Keys are tried in
/// this order: the full repository path, its parent paths, and the registry host. Keys can also be URLs, as
/// Docker writes them.
fn lookup(file: &RegistryAuthFile, name: &RegistryImageRef) -> Option<RegistryCredentials> {
    let auths = file.auths.as_ref()?;
    let hosts = name.credential_hosts();
    // As under Docker, a registry's own credential helper replaces its stored login, which may have expired.
    let mut helpers = file.helpers.iter().flatten();
    if helpers.any(|(key, program)| !program.is_empty() && matches_any_host(&hosts, key)) {
        return None;
    }
    let direct = hosts.iter().find_map(|host| {
        let full = format!("{host}/{}", name.repository);
        let mut names = Path::new(&full).ancestors().filter_map(Path::to_str);
        names.find_map(|name| auths.get(name)?.normalized())
    });
    let by_url = || {
        let mut entries = auths.iter().filter(|(key, _)| key.contains("://"));
        entries.find_map(|(key, entry)| matches_any_host(&hosts, key).then(|| entry.normalized())?)
    };
    direct.or_else(by_url)
}

fn host_of(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split('/').next().unwrap_or_default()
}

fn matches_any_host(hosts: &[String], key: &str) -> bool {
    hosts.iter().any(|host| host == host_of(key))
}

/// Returns the name of the credential helper for the registry of `name`, and the server name to pass to the
/// helper. The server name is the registry's key in `file`, or else the registry's host.
fn helper_for<'f>(file: &'f RegistryAuthFile, name: &RegistryImageRef) -> Option<(&'f str, String)> {
    let hosts = name.credential_hosts();
    let mut helpers = file.helpers.iter().flatten();
    let specific = helpers.find(|(key, _)| matches_any_host(&hosts, key));
    let auth_entry = || {
        file.auths
            .iter()
            .flatten()
            .find(|(key, _)| matches_any_host(&hosts, key))
    };
    let server = || auth_entry().map_or_else(|| hosts.first().cloned(), |(key, _)| Some(key.clone()));
    specific
        .map(|(key, program)| (program.as_str(), key.clone()))
        .or_else(|| Some((file.store.as_deref()?, server()?)))
        .filter(|(program, _)| !program.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> RegistryImageRef {
        RegistryImageRef::parse(text, None).unwrap()
    }

    fn file(text: &str) -> RegistryAuthFile {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn most_specific_entry_wins() {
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
        assert!(
            lookup(
                &serde_json::from_str(r#"{"auths":null}"#).unwrap(),
                &name("h.example/a")
            )
            .is_none()
        );
    }

    #[test]
    fn login_applies_to_registry_behind_web_server() {
        let file = file(r#"{"auths":{"https://index.hub.example/v1/":{"auth":"D"}},"credsStore":"s"}"#);
        let behind = name("hub.example/debian").on_api_host().unwrap();
        assert_eq!(lookup(&file, &behind).unwrap().auth.as_deref(), Some("D"));
        let (program, server) = helper_for(&file, &behind).unwrap();
        assert_eq!((program, server.as_str()), ("s", "https://index.hub.example/v1/"));
    }

    #[test]
    fn registry_specific_helper_replaces_a_stored_login() {
        let file = file(
            r#"{"auths":{"a.example":{"auth":"A"},"b.example":{"auth":"B"}},"credHelpers":{"a.example":"own"}}"#,
        );
        assert_eq!(lookup(&file, &name("a.example/x")), None);
        assert_eq!(
            helper_for(&file, &name("a.example/x")),
            Some(("own", "a.example".into()))
        );
        assert!(lookup(&file, &name("b.example/x")).is_some());
    }

    #[test]
    fn registry_specific_helper_takes_precedence_over_store() {
        let file = file(r#"{"credHelpers":{"h.example":"own"},"credsStore":"common"}"#);
        let helper_and_server =
            |text| helper_for(&file, &name(text)).map(|(program, server)| format!("{program} {server}"));
        assert_eq!(helper_and_server("h.example/x").as_deref(), Some("own h.example"));
        assert_eq!(
            helper_and_server("g.example:5000/x").as_deref(),
            Some("common g.example:5000")
        );
    }

    #[test]
    fn registry_auth_file_overrides_default_paths() {
        let only = |name: &str| (name == "REGISTRY_AUTH_FILE").then(|| "/x".into());
        assert_eq!(auth_file_paths(&only, 0), [PathBuf::from("/x")]);
        let home = |name: &str| (name == "HOME").then(|| "/h".into());
        let expected = [
            "/run/containers/7/auth.json",
            "/h/.config/containers/auth.json",
            "/h/.docker/config.json",
        ];
        assert_eq!(auth_file_paths(&home, 7), expected.map(PathBuf::from));
    }

    #[test]
    fn error_names_invalid_file() {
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
