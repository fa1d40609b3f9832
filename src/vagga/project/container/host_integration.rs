//! Host settings that are passed to every process in a container: build steps, commands, services, `run`,
//! `!CapsuleCommand` and `build_shell`. `exec` inherits the settings from the process that it joins. Images
//! exported to lithos contain none of these settings, because production runs on other hosts.
//!
//! | Setting | Passed as | Not passed if |
//! |---|---|---|
//! | proxies | lower-case environment variables, see [`proxies`] | `proxy-env-vars: false` |
//! | trusted CA certificates | a file, and the environment variables that point to it | one of these variables has another value, or the image has added certificates |
//! | SSH agent | its socket | `SSH_AUTH_SOCK` is not passed on explicitly (programs could sign as the user) |
//! | the caller's groups | unchanged, see [`ids`](vagga_base::ids) | |
//! | Git directories outside the project | mounts, see [`repository`](super::repository) | |
//!
//! The host's time zone is not passed. Containers use UTC unless `TZ` is passed on.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use common::container::dev::GENERATED_FILES_DIR;
use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::{fetch, proxies};

use crate::config::VaggaSettings;

/// Path of the host's CA bundle inside a container. It is under `/dev`, so it never ends up in an image.
pub const CA_BUNDLE_PATH: &str = "/dev/.ca-certificates.crt";
/// Path of the SSH agent's socket inside a container.
const SSH_AGENT_SOCKET: &str = "/dev/.vagga/ssh-agent";
/// The environment variable that holds the path of the SSH agent's socket.
pub const SSH_AGENT_VARIABLE: &str = "SSH_AUTH_SOCK";
/// Environment variables from which OpenSSL, curl, Requests, pip, Node.js, Git and Cargo read the path of the
/// CA bundle.
const CERTIFICATE_VARIABLES: [&str; 7] = [
    "SSL_CERT_FILE",
    "CURL_CA_BUNDLE",
    "REQUESTS_CA_BUNDLE",
    "PIP_CERT",
    "NODE_EXTRA_CA_CERTS",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
];
/// Directories in which distributions expect locally added CA certificates.
const LOCAL_CA_DIRS: [&str; 2] = [
    "/usr/local/share/ca-certificates",
    "/etc/pki/ca-trust/source/anchors",
];

/// Returns the environment variables that every process in a container gets. `get` reads the caller's
/// environment. `certificates` is the container path of the CA bundle, if there is one.
pub fn variables(
    with_proxies: bool,
    certificates: Option<&str>,
    get: &dyn Fn(&str) -> Option<String>,
) -> Vec<(&'static str, String)> {
    let mut all = if with_proxies {
        proxies::all(get)
    } else {
        Vec::new()
    };
    let path = certificates.into_iter();
    all.extend(path.flat_map(|path| CERTIFICATE_VARIABLES.map(|name| (name, path.to_string()))));
    all
}

/// Adds a mount of the host's CA bundle, if the host has one, to the container's mount operations `ops`.
/// `ops` must already mount `/dev`.
pub fn add_certificates(ops: &mut Vec<MountOperation>) {
    let Some((bundle, file)) = fetch::ca_bundle_with_metadata() else {
        return;
    };
    // Copy a bundle that is not world-readable, such as one in the user's home directory. Otherwise other
    // users in the container could not read it.
    let text = match file.mode() & 0o004 {
        0 => fs::read(&bundle).ok(),
        _ => None,
    };
    let op = match text {
        Some(content) => MountOperation::File {
            path: CA_BUNDLE_PATH.into(),
            mode: 0o644,
            content,
        },
        None => MountOperation::Device {
            path: CA_BUNDLE_PATH.into(),
            source: Some(bundle),
            optional: true,
        },
    };
    // Insert the mount operation next to the operations that create the symlinks in `/dev`, so that all
    // operations for one directory stay together.
    let position = ops
        .iter()
        .position(|op| matches!(op, MountOperation::Symlink { .. }));
    ops.insert(position.unwrap_or(ops.len()), op);
}

/// Removes the environment variables that point to the host's CA bundle if the user has configured their own
/// certificates. That is the case if one of those variables points elsewhere, or if certificates have been
/// added to the image. Call this after the image has become the process's root directory.
pub fn yield_to_custom_certificates(variables: &mut EnvironmentVariableMap) {
    let is_default = |value: &OsString| value == CA_BUNDLE_PATH;
    let mut set = CERTIFICATE_VARIABLES
        .iter()
        .filter_map(|name| variables.get(OsStr::new(name)));
    let (mut has_default, mut has_custom) = (false, false);
    set.by_ref().for_each(|value| {
        has_default |= is_default(value);
        has_custom |= !is_default(value);
    });
    let has_local_certificates = || {
        LOCAL_CA_DIRS
            .iter()
            .any(|dir| fs::read_dir(dir).is_ok_and(|mut dir| dir.next().is_some()))
    };
    if has_default && (has_custom || has_local_certificates()) {
        variables.retain(|name, value| {
            !is_default(value) || !CERTIFICATE_VARIABLES.iter().any(|variable| name == variable)
        });
    }
}

/// Returns the operations that mount the SSH agent's socket into the container, and points `SSH_AUTH_SOCK` in
/// the container's environment `passed` to the mounted socket. `caller` is the value of `SSH_AUTH_SOCK` in
/// vagga's own environment. Does nothing unless `passed` has the same value.
pub fn forward_ssh_agent(passed: &mut EnvironmentVariableMap, caller: Option<&OsStr>) -> Vec<MountOperation> {
    let socket = passed.get_mut(OsStr::new(SSH_AGENT_VARIABLE));
    let Some(socket) = socket.filter(|socket| Some(socket.as_os_str()) == caller) else {
        return Vec::new();
    };
    let path = PathBuf::from(&*socket);
    if !path.is_absolute() || !fs::metadata(&path).is_ok_and(|file| file.file_type().is_socket()) {
        return Vec::new();
    }
    *socket = SSH_AGENT_SOCKET.into();
    vec![create_runtime_dir(), bind(path, SSH_AGENT_SOCKET)]
}

/// Forwards the SSH agent to a build step if the settings pass `SSH_AUTH_SOCK` on to commands.
pub fn forward_ssh_agent_to_build(
    settings: &VaggaSettings,
    variables: &mut EnvironmentVariableMap,
) -> Vec<MountOperation> {
    let name = OsStr::new(SSH_AGENT_VARIABLE);
    let caller = std::env::var_os(name).filter(|_| settings.propagates(name));
    if let Some(socket) = &caller {
        variables.entry(name.into()).or_insert_with(|| socket.clone());
    }
    forward_ssh_agent(variables, caller.as_deref())
}

/// Returns the value of `SSH_AUTH_SOCK` in the caller's environment, for use with `forward_ssh_agent`.
pub fn ssh_agent_socket(caller: &[(OsString, OsString)]) -> Option<&OsStr> {
    let entry = caller.iter().find(|(name, _)| name == SSH_AGENT_VARIABLE);
    entry.map(|(_, value)| value.as_os_str())
}

fn create_runtime_dir() -> MountOperation {
    MountOperation::Dir {
        path: GENERATED_FILES_DIR.into(),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    }
}

fn bind(from: PathBuf, to: &str) -> MountOperation {
    MountOperation::Bind {
        source: BindMountSource::Host(from),
        target: Path::new(to).into(),
        write: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_variables(custom: &[(&str, &str)]) -> EnvironmentVariableMap {
        let defaults = variables(false, Some(CA_BUNDLE_PATH), &|_| None).into_iter();
        let mut all: EnvironmentVariableMap = defaults
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        all.extend(custom.iter().map(|(name, value)| (name.into(), value.into())));
        yield_to_custom_certificates(&mut all);
        all
    }

    #[test]
    fn custom_certificate_variable_disables_all_defaults() {
        let added = LOCAL_CA_DIRS
            .iter()
            .any(|dir| fs::read_dir(dir).is_ok_and(|mut dir| dir.next().is_some()));
        if !added {
            assert_eq!(
                resolve_variables(&[("PATH", "/bin")]).len(),
                CERTIFICATE_VARIABLES.len() + 1
            );
        }
        let resolved = resolve_variables(&[("CURL_CA_BUNDLE", "/work/own.pem"), ("A", CA_BUNDLE_PATH)]);
        let names: Vec<_> = resolved.keys().collect();
        assert_eq!(names, ["A", "CURL_CA_BUNDLE"]);
    }

    #[test]
    fn ssh_agent_is_mounted_only_if_passed_on() {
        let dir = sys::testing::TestTempDir::new();
        let path = dir.0.join("agent");
        let _socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let passed = |value: &Path| EnvironmentVariableMap::from([(SSH_AGENT_VARIABLE.into(), value.into())]);
        let mut variables = passed(&path);
        let ops = forward_ssh_agent(&mut variables, Some(path.as_os_str()));
        assert_eq!(
            ops.last().map(MountOperation::target),
            Some(Path::new(SSH_AGENT_SOCKET))
        );
        assert_eq!(variables, passed(Path::new(SSH_AGENT_SOCKET)));
        // `SSH_AUTH_SOCK` is not changed if it points to a socket that the user mounted, or to a regular
        // file.
        for (value, caller) in [
            ("/run/agent", Some(path.as_os_str())),
            ("/etc/passwd", Some("/etc/passwd".as_ref())),
        ] {
            let mut variables = passed(Path::new(value));
            assert!(forward_ssh_agent(&mut variables, caller).is_empty());
            assert_eq!(variables, passed(Path::new(value)));
        }
        assert!(forward_ssh_agent(&mut EnvironmentVariableMap::new(), Some(path.as_os_str())).is_empty());
    }
}
