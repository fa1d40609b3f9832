//! Parses the rules that authorize deployments on this node.
//!
//! `accept.yaml` lists the owners and the accepted applications. Each deploy key has a file `keys/NAME.yaml`
//! next to it. **Without `accept.yaml`, the node accepts no deployments** and does not open the distribution
//! port.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use common::config::document::read_limited;
use common::config::keys::{HasConfigSchema, keys};
use common::config::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use common::config::source::FILE_START;
use common::config::{ConfigValueSchema, YamlDocument, number};
use common::secrets::{Ed25519PublicKey, openssh};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

use super::ipc::ImageDistributionSettings;
use super::manifest::{CONFIGURATION, SignedReleaseManifest, is_application_name};

/// Name of the rules file in verwalter's configuration directory.
pub const ACCEPT_FILE: &str = "accept.yaml";
/// The wildcard in `accept.yaml` that matches every application that has a lithos sandbox file.
const ALL_APPLICATIONS: &str = "*";
/// The largest percentage of a disk that the `free` setting in `accept.yaml` may reserve as free space.
const MAX_RESERVE_PERCENT: u64 = 90;
const MAX_RELEASE_HEADROOM_BYTES: u64 = 10 << 30;

/// Number of recent release manifests that a node retains per application.
pub const MAX_RETAINED_RELEASES: usize = 20;

const OWNERS_KIND: ConfigValueSchema = ConfigValueSchema::NonEmptyList(&ConfigValueSchema::Text);
const KEEP_KIND: ConfigValueSchema = ConfigValueSchema::Number {
    min: 1,
    max: MAX_RETAINED_RELEASES as i64,
};
/// The schema of the `rate` setting, which limits the transfer rate of images. The setting has a minimum
/// value, because at a lower rate peers would time out before one block of an image has been transferred.
const RATE_KIND: ConfigValueSchema = ConfigValueSchema::Number {
    min: 10_000,
    max: i64::MAX,
};

keys! {
    /// The deployments that this node accepts, and from which keys.
    #[implement(Default)]
    pub struct DeployAcceptanceConfig {
        /// Public keys of the owners, as in a `.pub` file. An owner may deploy every application and the configuration.
        owners: Vec<String> as OWNERS_KIND = common::config::ConfigKeyDefault::Required,
        /// Applications whose images this node accepts. `*` matches every application that has a sandbox.
        applications: BTreeMap<String, ApplicationDeploySettings>,
        /// Directories that owners may replace. Each key is the name of the directory in the deployed configuration.
        configuration: BTreeMap<String, PathBuf>,
        /// Disk space to keep free on every file system that stores images, as a percentage or a size.
        free: String = "10%",
        /// Transfer limit in bytes per second. It applies separately to sending and receiving.
        rate: Option<u64> as RATE_KIND,
    }
}

keys! {
    /// Deployment settings of one application.
    #[implement(Default)]
    pub struct ApplicationDeploySettings {
        /// Names of the deploy keys that may deploy this application. Owners always may.
        keys: Option<Vec<String>>,
        /// Number of recent versions whose images are kept, in addition to the images in use.
        #[key(always_written())]
        keep: u32 as KEEP_KIND = 3,
    }
}

keys! {
    /// A deploy key, which may deploy only the listed applications.
    #[implement(Default)]
    pub struct DeployKeyConfig {
        /// The public key, as in a `.pub` file.
        key: String,
        /// Applications that this key may deploy.
        applications: Vec<String>,
        /// Date or time at which the key expires.
        until: Option<String>,
        /// Access to the web UI and the status of all applications. `operate` adds their logs, variables and actions.
        console: ConsoleAccess,
    }
}

keys! {
    /// The rights of a key in the web UI and the daemon's API.
    pub enum ConsoleAccess = none | read | operate;
}

/// The amount of disk space that image downloads must leave free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskSpaceReserve {
    /// A percentage of the disk's total size.
    Percent(u64),
    /// A fixed number of bytes.
    Size(u64),
}

impl DiskSpaceReserve {
    fn parse(text: &str) -> Option<DiskSpaceReserve> {
        let parse_unsigned = |text: &str| u64::try_from(number::parse(text.trim()).ok()?).ok();
        match text.strip_suffix('%') {
            Some(percent) => parse_unsigned(percent)
                .filter(|n| *n <= MAX_RESERVE_PERCENT)
                .map(DiskSpaceReserve::Percent),
            // Reject plain numbers from 1 to 100. They would mean bytes, but someone who writes `free: 10`
            // most likely means 10%.
            None => parse_unsigned(text)
                .filter(|size| *size == 0 || *size > 100)
                .map(DiskSpaceReserve::Size),
        }
    }

    /// Returns the number of bytes to reserve on a disk of `disk_size` bytes.
    pub fn bytes_for(self, disk_size: u64) -> u64 {
        match self {
            DiskSpaceReserve::Percent(percent) => disk_size / 100 * percent,
            DiskSpaceReserve::Size(size) => size,
        }
    }

    /// Returns the second reserve, which backups and copies leave free so that the next releases still fit.
    pub fn headroom_for(self, disk_size: u64) -> u64 {
        self.bytes_for(disk_size).min(MAX_RELEASE_HEADROOM_BYTES)
    }
}

/// A key that may sign deployments to this node, with its permissions. It is either an owner key, which may
/// deploy everything, or a deploy key, which is limited to certain applications.
#[derive(Debug, Clone, PartialEq)]
pub struct AuthorizedSigner {
    /// The key's display name. For an owner key, this is the comment in the SSH public key. For a deploy key,
    /// it is the name of the key's file in `keys/`.
    pub name: String,
    /// The public key that verifies this signer's requests and manifests.
    pub key: Ed25519PublicKey,
    /// The applications that the key may deploy. `None` for an owner key, which may deploy everything.
    applications: Option<Vec<String>>,
    /// Expiry time of the key, which may be in the past.
    pub expires_at: Option<UtcDateTime>,
    pub console: ConsoleAccess,
}

impl AuthorizedSigner {
    pub fn check_console_access(&self) -> Result<(), String> {
        if self.console == ConsoleAccess::none {
            return Err(format!(
                "key {0} has no console access; an owner can set `console: read` or `console: operate` in keys/{0}.yaml",
                self.name
            ));
        }
        Ok(())
    }

    pub fn is_expired(&self, now: UnixTime) -> bool {
        self.expires_at
            .is_some_and(|end| end.to_seconds() <= now.as_secs() as i64)
    }

    /// Returns whether this is an owner key, which may deploy everything and set any variable.
    pub fn is_owner(&self) -> bool {
        self.applications.is_none()
    }
}

/// Maps each permission to the name of the deploy key that holds it.
///
/// A permission has the form `FINGERPRINT APPLICATION EXPIRY`, with `-` for no expiry. Console access has `@read`
/// or `@operate` in place of an application.
pub type DeployKeyGrants = BTreeMap<String, String>;

/// This node's deployment rules, loaded from `accept.yaml` and `keys/`.
#[derive(Debug, Clone, PartialEq)]
pub struct DeployAcceptanceRules {
    accept: DeployAcceptanceConfig,
    /// The keys that may sign deployments (owner keys and deploy keys), indexed by key fingerprint.
    keys: BTreeMap<String, AuthorizedSigner>,
    /// Space to leave free on each disk that stores images.
    pub disk_reserve: DiskSpaceReserve,
    /// The original text of `accept.yaml`, which is sent to nodes that join the cluster.
    pub text: String,
    /// One error message per invalid file in `keys/`. The keys in those files are ignored.
    pub problems: Vec<String>,
}

impl DeployAcceptanceRules {
    /// Loads this node's rules. Returns `None` if `accept.yaml` does not exist.
    ///
    /// A validation error is one line that includes the file name, line and column.
    pub fn read(settings: &ImageDistributionSettings) -> Result<Option<DeployAcceptanceRules>, String> {
        DeployAcceptanceRules::read_from(&settings.config, &settings.storage, settings.key.as_deref())
    }

    /// Loads the rules in the directory `config`. They must not allow replacing `storage` or the cluster key's file.
    pub fn read_from(
        config: &Path,
        storage: &Path,
        key_file: Option<&str>,
    ) -> Result<Option<DeployAcceptanceRules>, String> {
        let path = config.join(ACCEPT_FILE);
        let bytes = match read_limited(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(format!("cannot read {}: {e}", path.display())),
            Ok(bytes) => bytes,
        };
        check_file_permissions(&path)?;
        let accept: DeployAcceptanceConfig = decode(&path, &bytes)?;
        let invalid = |keys: &[&str], reason: &str| format_error_at(&path, &bytes, keys, reason);
        let mut keys = BTreeMap::new();
        for (number, line) in accept.owners.iter().enumerate() {
            let signer =
                parse_owner_key(line).map_err(|reason| invalid(&["owners", &number.to_string()], &reason))?;
            keys.insert(openssh::fingerprint(&signer.key), signer);
        }
        let mut names = accept.applications.keys();
        if let Some(bad) = names.find(|name| *name != ALL_APPLICATIONS && !is_application_name(name)) {
            return Err(invalid(
                &["applications", bad],
                "expected an application name, or \"*\" for all applications",
            ));
        }
        let key = key_file.unwrap_or(cluster::KEY_FILE);
        let daemon_paths = [&path, Path::new(key), storage];
        for (name, dir) in &accept.configuration {
            let others = accept.configuration.iter().filter(|(other, _)| *other != name);
            let protected = daemon_paths
                .into_iter()
                .chain(others.map(|(_, dir)| dir.as_path()));
            check_replaceable(name, dir, protected)
                .map_err(|reason| invalid(&["configuration", name], &reason))?;
        }
        let expected = "expected a percentage from 0% to 90%, or a size such as 5G";
        let mut rules = DeployAcceptanceRules {
            disk_reserve: DiskSpaceReserve::parse(&accept.free)
                .ok_or_else(|| invalid(&["free"], expected))?,
            text: String::from_utf8_lossy(&bytes).into(),
            accept,
            keys,
            problems: Vec::new(),
        };
        rules.add_deploy_keys(&config.join("keys"));
        Ok(Some(rules))
    }

    /// Returns a copy of the rules in which only the deploy keys are reloaded from `keys/`.
    ///
    /// This allows an operator to revoke a key even while `accept.yaml` is invalid and cannot be reloaded.
    pub fn with_current_keys(&self, settings: &ImageDistributionSettings) -> DeployAcceptanceRules {
        let mut rules = self.clone();
        rules.keys.retain(|_, signer| signer.is_owner());
        rules.problems.clear();
        rules.add_deploy_keys(&settings.config.join("keys"));
        rules
    }

    /// Returns the permissions of all deploy keys.
    pub fn grants(&self) -> DeployKeyGrants {
        let mut grants = DeployKeyGrants::new();
        for (fingerprint, signer) in &self.keys {
            let until = signer
                .expires_at
                .as_ref()
                .map_or("-".into(), UtcDateTime::to_string);
            let console: &[&str] = match signer.console {
                ConsoleAccess::read => &["@read"],
                ConsoleAccess::operate if !signer.is_owner() => &["@read", "@operate"],
                _ => &[],
            };
            let applications = signer.applications.iter().flatten().map(String::as_str);
            for application in applications.chain(console.iter().copied()) {
                grants.insert(
                    format!("{fingerprint} {application} {until}"),
                    signer.name.clone(),
                );
            }
        }
        grants
    }

    fn add_deploy_keys(&mut self, dir: &Path) {
        let files = match fs::read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return,
            Err(e) => {
                return self
                    .problems
                    .push(format!("cannot list the deploy keys in {}: {e}", dir.display()));
            }
            Ok(files) => files,
        };
        let mut paths: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let Some(name) = name.strip_suffix(".yaml").filter(|name| !name.starts_with('.')) else {
                continue;
            };
            match read_deploy_key(&path, name) {
                Ok(signer) => {
                    // If a file in `keys/` lists a key that is already an owner key, keep the owner entry.
                    // The file must not reduce that key to the limited permissions of a deploy key.
                    self.keys
                        .entry(openssh::fingerprint(&signer.key))
                        .or_insert(signer);
                }
                Err(reason) => self.problems.push(reason),
            }
        }
    }

    /// Returns all owner keys and deploy keys, including the expired ones.
    pub fn signers(&self) -> impl Iterator<Item = &AuthorizedSigner> {
        self.keys.values()
    }

    /// Looks up an authorized key by its fingerprint.
    pub fn find_signer(&self, fingerprint: &str) -> Option<&AuthorizedSigner> {
        self.keys.get(fingerprint)
    }

    /// Returns the key with `fingerprint`, unless it is revoked or has expired.
    pub fn valid_signer(&self, fingerprint: &str, now: UnixTime) -> Result<&AuthorizedSigner, String> {
        let signer = self
            .find_signer(fingerprint)
            .filter(|signer| !signer.is_expired(now));
        signer.ok_or_else(|| format!("key {fingerprint} is revoked or has expired; use another key"))
    }

    /// Returns whether the rules allow deployments of `application`. Does not check that the application's
    /// lithos sandbox file exists.
    pub fn accepts(&self, application: &str) -> bool {
        match application {
            CONFIGURATION => !self.accept.configuration.is_empty(),
            _ => self.application_settings(application).is_some(),
        }
    }

    /// Returns the number of recent versions of `application` whose images are retained.
    pub fn retained_versions(&self, application: &str) -> usize {
        self.application_settings(application)
            .map_or(0, |accepted| accepted.keep as usize)
    }

    /// Returns the paths of the configuration directories that a deployment signed with an owner key may
    /// replace, indexed by directory name.
    pub fn directories(&self) -> &BTreeMap<String, PathBuf> {
        &self.accept.configuration
    }

    /// Returns the image transfer limit in bytes per second, which applies separately to sending and to
    /// receiving.
    pub fn rate(&self) -> Option<u64> {
        self.accept.rate
    }

    /// Returns whether the release manifest has a valid signature from one of the owner keys in this node's
    /// `accept.yaml`.
    pub fn is_signed_by_owner(&self, release: &SignedReleaseManifest) -> bool {
        let signer = self.find_signer(&release.manifest.key);
        signer.is_some_and(|signer| signer.is_owner() && release.is_signed_by(&signer.key))
    }

    fn application_settings(&self, application: &str) -> Option<&ApplicationDeploySettings> {
        let all = &self.accept.applications;
        all.get(application).or_else(|| all.get(ALL_APPLICATIONS))
    }

    /// Checks that `signer` may deploy `application`.
    pub fn authorize(&self, signer: &AuthorizedSigner, application: &str) -> Result<(), String> {
        let Some(allowed) = &signer.applications else {
            return Ok(());
        };
        if application == CONFIGURATION {
            return Err(format!(
                "key {} is a deploy key; pass --key with a key listed under `owners` in accept.yaml, because \
                 only an owner key may deploy the configuration",
                signer.name
            ));
        }
        let listed = self
            .application_settings(application)
            .and_then(|accepted| accepted.keys.as_ref());
        if !allowed.iter().any(|name| name == application) {
            return Err(format!(
                "key {} may deploy {}, but not {application}; use another key",
                signer.name,
                if allowed.is_empty() {
                    "nothing".into()
                } else {
                    allowed.join(", ")
                }
            ));
        }
        if listed.is_none_or(|keys| keys.contains(&signer.name)) {
            Ok(())
        } else {
            Err(format!(
                "key {} is not listed under `keys` of {application} in {ACCEPT_FILE}; add it there or use another key",
                signer.name
            ))
        }
    }
}

/// Parses an owner key, which may deploy everything, from a line in the format of an OpenSSH `.pub` file.
pub fn parse_owner_key(line: &str) -> Result<AuthorizedSigner, String> {
    let comment: Vec<&str> = line.split_ascii_whitespace().skip(2).collect();
    Ok(AuthorizedSigner {
        name: if comment.is_empty() {
            "an owner".into()
        } else {
            comment.join(" ")
        },
        key: openssh::parse_public_key(line).map_err(|e| e.to_string())?,
        applications: None,
        expires_at: None,
        console: ConsoleAccess::operate,
    })
}

/// Checks that a deployment can replace the whole configuration directory `dir` without affecting any of the
/// `protected` paths.
pub fn check_replaceable<'a>(
    name: &str,
    dir: &Path,
    mut protected: impl Iterator<Item = &'a Path>,
) -> Result<(), String> {
    if !is_application_name(name) {
        return Err("the name may contain only lowercase letters, digits and _.-".into());
    }
    if !dir.is_absolute() || dir.components().any(|part| part == Component::ParentDir) {
        return Err("expected an absolute path without ..".into());
    }
    // Resolve symlinks in the parent directories, so that two paths to the same directory compare equal.
    let resolve = |path: &Path| {
        let real_parent = path.parent().and_then(|parent| parent.canonicalize().ok());
        real_parent
            .zip(path.file_name())
            .map_or(path.into(), |(real_parent, name)| real_parent.join(name))
    };
    let resolved = resolve(dir);
    let overlaps = |other: PathBuf| other.starts_with(&resolved) || resolved.starts_with(&other);
    match protected.find(|path| overlaps(resolve(path))) {
        Some(path) => Err(format!(
            "cannot replace {} because that would also replace {}; list only directories that contain \
             nothing but deployed files",
            dir.display(),
            path.display()
        )),
        None => Ok(()),
    }
}

/// Returns the fingerprint of the key in a file of `keys/`, or `None` if the file is invalid.
pub fn key_file_fingerprint(content: &[u8]) -> Option<String> {
    let file: DeployKeyConfig = decode(Path::new(""), content).ok()?;
    Some(openssh::fingerprint(&openssh::parse_public_key(&file.key).ok()?))
}

fn read_deploy_key(path: &Path, name: &str) -> Result<AuthorizedSigner, String> {
    let bytes = read_limited(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    check_file_permissions(path)?;
    let file: DeployKeyConfig = decode(path, &bytes)?;
    let key = openssh::parse_public_key(&file.key)
        .map_err(|e| format_error_at(path, &bytes, &["key"], &e.to_string()))?;
    if let Some(bad) = file
        .applications
        .iter()
        .position(|name| !is_application_name(name))
    {
        let reason = "expected an application name; only owners may deploy all applications";
        return Err(format_error_at(
            path,
            &bytes,
            &["applications", &bad.to_string()],
            reason,
        ));
    }
    let until = file.until.map(|text| {
        let date = UtcDateTime::parse(&text).or_else(|| UtcDateTime::parse(&format!("{text}T00:00:00Z")));
        let reason = "expected a date such as 2031-04-05, or a time such as 2031-04-05T06:00:00Z";
        date.ok_or_else(|| format_error_at(path, &bytes, &["until"], reason))
    });
    Ok(AuthorizedSigner {
        name: name.into(),
        key,
        expires_at: until.transpose()?,
        applications: Some(file.applications),
        console: file.console,
    })
}

/// Fails if other users can modify the file at `path`. The file holds deployment rules, which determine which
/// programs root runs.
fn check_file_permissions(path: &Path) -> Result<(), String> {
    let stat = fs::metadata(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    let has_trusted_owner = [0, nix::unistd::geteuid().as_raw()].contains(&stat.uid());
    if has_trusted_owner && stat.mode() & 0o022 == 0 {
        Ok(())
    } else {
        Err(format!(
            "{0} is writable by users other than root; run: chown root {0}; chmod go-w {0}",
            path.display()
        ))
    }
}

fn decode<T: HasConfigSchema + serde::de::DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, String> {
    let document = YamlDocument::parse_bytes(&path.display().to_string(), bytes);
    document
        .decode(&T::KIND)
        .map_err(|problems| problems.first_line())
}

/// Formats a validation error with the source position of the value at the key path `keys`.
fn format_error_at(path: &Path, bytes: &[u8], keys: &[&str], reason: &str) -> String {
    let document = YamlDocument::parse_bytes(&path.display().to_string(), bytes);
    let keys: Vec<String> = keys.iter().map(|key| key.to_string()).collect();
    let position = document.location_of(&keys).unwrap_or(FILE_START);
    let problems = ConfigDiagnosticList {
        sources: document.sources().clone(),
        list: vec![ConfigDiagnostic::new(
            ConfigErrorStage::Validation,
            position,
            reason,
        )],
    };
    problems.first_line()
}

#[cfg(test)]
mod tests;
