//! Parses the rules that authorize deployments on this node.
//!
//! `accept.yaml` lists the owners and the accepted applications. Each deploy key has a file `keys/NAME.yaml`
//! next to it. **Without `accept.yaml`, the node accepts no deployments** and does not open the distribution
//! port.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use crate::config::document::read_limited;
use crate::config::keys::{keys, Typed};
use crate::config::problem::{Problem, Problems, Stage};
use crate::config::source::START;
use crate::config::{number, Document, Kind};
use crate::secrets::{openssh, PublicKey};

use crate::sys::calendar::Date;

use super::lines::Settings;
use super::record::{is_application, Record, CONFIGURATION};

/// Name of the rules file in verwalter's configuration directory.
pub const FILE: &str = "accept.yaml";
/// Wildcard that matches every application that has a sandbox.
const ALL: &str = "*";
/// Largest percentage of a disk that the `free` setting may reserve.
const MOST_FREE: u64 = 90;

/// Number of recent release manifests that a node retains per application.
pub const MOST_KEPT: usize = 20;

const OWNERS: Kind = Kind::FilledList(&Kind::Text);
const KEEP: Kind = Kind::Number {
    min: 1,
    max: MOST_KEPT as i64,
};
/// Schema of the `rate` setting. At a lower rate, peers would time out before one block has been transferred.
const RATE: Kind = Kind::Number {
    min: 10_000,
    max: i64::MAX,
};

keys! {
    /// The deployments that this node accepts, and from which keys.
    pub struct Accept {
        /// Public keys of the owners, as in a `.pub` file. An owner may deploy every application and the configuration.
        owners: Vec<String> as OWNERS = crate::config::Default::Required,
        /// Applications whose images this node accepts. `*` matches every application that has a sandbox.
        applications: BTreeMap<String, Taken>,
        /// Directories that owners may replace. Each key is the name of the directory in the deployed configuration.
        configuration: BTreeMap<String, PathBuf>,
        /// Disk space to keep free on every file system that stores images, as a percentage or a size.
        free: String = "10%",
        /// Transfer limit in bytes per second. It applies separately to sending and receiving.
        rate: Option<u64> as RATE,
    }
}

keys! {
    /// Deployment settings of one application.
    pub struct Taken {
        /// Names of the deploy keys that may deploy this application. Owners always may.
        keys: Option<Vec<String>>,
        /// Number of recent versions whose images are kept, in addition to the images in use.
        keep: u32 as KEEP = 3,
    }
}

keys! {
    /// A deploy key, which may deploy only the listed applications.
    pub struct DeployKey {
        /// The public key, as in a `.pub` file.
        key: String,
        /// Applications that this key may deploy.
        applications: Vec<String>,
        /// Date or time at which the key expires.
        until: Option<String>,
    }
}

/// The amount of disk space that image downloads must leave free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reserve {
    /// A percentage of the disk's total size.
    Percent(u64),
    /// A fixed number of bytes.
    Size(u64),
}

impl Reserve {
    fn parse(text: &str) -> Option<Reserve> {
        let natural = |text: &str| u64::try_from(number::parse(text.trim()).ok()?).ok();
        match text.strip_suffix('%') {
            Some(percent) => natural(percent).filter(|n| *n <= MOST_FREE).map(Reserve::Percent),
            // Reject sizes from 1 to 100 bytes: the author of `free: 10` means a percentage.
            None => natural(text)
                .filter(|size| *size == 0 || *size > 100)
                .map(Reserve::Size),
        }
    }

    /// Returns the number of bytes to reserve on a disk of `disk_size` bytes.
    pub fn of(self, disk: u64) -> u64 {
        match self {
            Reserve::Percent(percent) => disk / 100 * percent,
            Reserve::Size(size) => size,
        }
    }
}

/// An owner key or deploy key that this node accepts, with its permissions.
#[derive(Debug, Clone, PartialEq)]
pub struct Who {
    /// Display name: the comment of an owner key, or the name of a deploy key's file in `keys/`.
    pub name: String,
    /// The public key that verifies this signer's requests and manifests.
    pub key: PublicKey,
    /// Applications that the key may deploy. `None` for an owner, who may deploy everything.
    applications: Option<Vec<String>>,
    /// Expiry time of the key, which may be in the past.
    pub until: Option<Date>,
}

impl Who {
    /// Returns whether this is an owner key, which may deploy everything and set any variable.
    pub fn is_owner(&self) -> bool {
        self.applications.is_none()
    }
}

/// Maps each permission to the name of the deploy key that holds it.
///
/// A permission has the form `FINGERPRINT APPLICATION EXPIRY`, with `-` for no expiry.
pub type Grants = BTreeMap<String, String>;

/// This node's deployment rules, loaded from `accept.yaml` and `keys/`.
#[derive(Debug, Clone, PartialEq)]
pub struct Rules {
    accept: Accept,
    /// Owner keys and deploy keys, indexed by fingerprint.
    keys: BTreeMap<String, Who>,
    /// Space to leave free on each disk that stores images.
    pub free: Reserve,
    /// The original text of `accept.yaml`, which is sent to nodes that join the cluster.
    pub text: String,
    /// One error message per invalid file in `keys/`. The keys in those files are ignored.
    pub problems: Vec<String>,
}

impl Rules {
    /// Loads this node's rules. Returns `None` if `accept.yaml` does not exist.
    ///
    /// A validation error is one line that includes the file name, line and column.
    pub fn read(settings: &Settings) -> Result<Option<Rules>, String> {
        let path = settings.config.join(FILE);
        let bytes = match read_limited(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(format!("{}: {e}", path.display())),
            Ok(bytes) => bytes,
        };
        guard(&path)?;
        let accept: Accept = decode(&path, &bytes)?;
        let wrong = |keys: &[&str], why: &str| at(&path, &bytes, keys, why);
        let mut keys = BTreeMap::new();
        for (number, line) in accept.owners.iter().enumerate() {
            let who = owner(line).map_err(|why| wrong(&["owners", &number.to_string()], &why))?;
            keys.insert(openssh::fingerprint(&who.key), who);
        }
        let mut names = accept.applications.keys();
        if let Some(bad) = names.find(|name| *name != ALL && !is_application(name)) {
            return Err(wrong(
                &["applications", bad],
                "expected an application name, or \"*\" for all applications",
            ));
        }
        let key = settings.key.as_deref().unwrap_or(crate::cluster::KEY_FILE);
        let own = [&path, Path::new(key), &settings.storage];
        for (name, dir) in &accept.configuration {
            let others = accept.configuration.iter().filter(|(other, _)| *other != name);
            let spared = own.into_iter().chain(others.map(|(_, dir)| dir.as_path()));
            replaceable(name, dir, spared).map_err(|why| wrong(&["configuration", name], &why))?;
        }
        let expected = "expected a percentage from 0% to 90%, or a size such as 5G";
        let mut rules = Rules {
            free: Reserve::parse(&accept.free).ok_or_else(|| wrong(&["free"], expected))?,
            text: String::from_utf8_lossy(&bytes).into(),
            accept,
            keys,
            problems: Vec::new(),
        };
        rules.add_deploy_keys(&settings.config.join("keys"));
        Ok(Some(rules))
    }

    /// Returns a copy of the rules with the deploy keys reloaded from `keys/`.
    ///
    /// Revoking a key must work even while `accept.yaml` is invalid.
    pub fn with_current_keys(&self, settings: &Settings) -> Rules {
        let mut rules = self.clone();
        rules.keys.retain(|_, who| who.is_owner());
        rules.problems.clear();
        rules.add_deploy_keys(&settings.config.join("keys"));
        rules
    }

    /// Returns the permissions of all deploy keys.
    pub fn grants(&self) -> Grants {
        let mut grants = Grants::new();
        for (fingerprint, who) in &self.keys {
            let until = who.until.as_ref().map_or("-".into(), Date::to_string);
            for application in who.applications.iter().flatten() {
                grants.insert(format!("{fingerprint} {application} {until}"), who.name.clone());
            }
        }
        grants
    }

    fn add_deploy_keys(&mut self, dir: &Path) {
        let files = match fs::read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return,
            Err(e) => return self.problems.push(format!("{}: {e}", dir.display())),
            Ok(files) => files,
        };
        let mut paths: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let Some(name) = name.strip_suffix(".yaml").filter(|name| !name.starts_with('.')) else {
                continue;
            };
            match deploy_key(&path, name) {
                Ok(who) => {
                    // A file in `keys/` must not downgrade an owner key to a deploy key.
                    self.keys.entry(openssh::fingerprint(&who.key)).or_insert(who);
                }
                Err(why) => self.problems.push(why),
            }
        }
    }

    /// Looks up an authorized key by its fingerprint.
    pub fn who(&self, fingerprint: &str) -> Option<&Who> {
        self.keys.get(fingerprint)
    }

    /// Returns whether the rules accept `application`. Does not check that its sandbox exists.
    pub fn takes(&self, application: &str) -> bool {
        match application {
            CONFIGURATION => !self.accept.configuration.is_empty(),
            _ => self.taken(application).is_some(),
        }
    }

    /// Returns the number of recent versions of `application` whose images are retained.
    pub fn keep(&self, application: &str) -> usize {
        self.taken(application).map_or(0, |taken| taken.keep as usize)
    }

    /// Returns the paths of the configuration directories that owners may replace, indexed by name.
    pub fn directories(&self) -> &BTreeMap<String, PathBuf> {
        &self.accept.configuration
    }

    /// Returns the transfer limit in bytes per second, which applies to each direction separately.
    pub fn rate(&self) -> Option<u64> {
        self.accept.rate
    }

    /// Returns whether the manifest has a valid signature from one of this node's owners.
    pub fn is_by_owner(&self, record: &Record) -> bool {
        let who = self.who(&record.said.key);
        who.is_some_and(|who| who.is_owner() && record.is_by(&who.key))
    }

    fn taken(&self, application: &str) -> Option<&Taken> {
        let all = &self.accept.applications;
        all.get(application).or_else(|| all.get(ALL))
    }

    /// Checks that `signer` may deploy `application`.
    pub fn permit(&self, who: &Who, application: &str) -> Result<(), String> {
        let Some(may) = &who.applications else {
            return Ok(());
        };
        if application == CONFIGURATION {
            return Err(format!(
                "{} is a deploy key; only an owner key may deploy the configuration",
                who.name
            ));
        }
        let listed = self.taken(application).and_then(|taken| taken.keys.as_ref());
        if !may.iter().any(|name| name == application) {
            return Err(format!(
                "key {} may deploy {}, but not {application}; use another key",
                who.name,
                may.join(", ")
            ));
        }
        match listed.is_none_or(|keys| keys.contains(&who.name)) {
            true => Ok(()),
            false => Err(format!(
                "key {} is not listed under `keys` of {application} in {FILE}; add it there or use another key",
                who.name
            )),
        }
    }
}

/// Parses an owner key from a line in the format of a `.pub` file.
pub fn owner(line: &str) -> Result<Who, String> {
    let comment: Vec<&str> = line.split_ascii_whitespace().skip(2).collect();
    Ok(Who {
        name: if comment.is_empty() {
            "an owner".into()
        } else {
            comment.join(" ")
        },
        key: openssh::public(line).map_err(|e| e.to_string())?,
        applications: None,
        until: None,
    })
}

/// Checks that `dir` can be replaced as a whole without affecting any of the `protected` paths.
pub fn replaceable<'a>(
    name: &str,
    dir: &Path,
    mut spared: impl Iterator<Item = &'a Path>,
) -> Result<(), String> {
    if !is_application(name) {
        return Err("the name may contain only lowercase letters, digits and _.-".into());
    }
    if !dir.is_absolute() || dir.components().any(|part| part == Component::ParentDir) {
        return Err("expected an absolute path without ..".into());
    }
    // Resolve symlinks in the parent directories, so that two paths to the same directory compare equal.
    let real = |path: &Path| {
        let above = path.parent().and_then(|parent| parent.canonicalize().ok());
        above
            .zip(path.file_name())
            .map_or(path.into(), |(above, name)| above.join(name))
    };
    match spared.find(|path| real(path).starts_with(real(dir)) || real(dir).starts_with(real(path))) {
        Some(path) => Err(format!(
            "cannot replace {} because that would also replace {}; list only directories that contain \
             nothing but deployed files",
            dir.display(),
            path.display()
        )),
        None => Ok(()),
    }
}

fn deploy_key(path: &Path, name: &str) -> Result<Who, String> {
    let bytes = read_limited(path).map_err(|e| format!("{}: {e}", path.display()))?;
    guard(path)?;
    let file: DeployKey = decode(path, &bytes)?;
    let key = openssh::public(&file.key).map_err(|e| at(path, &bytes, &["key"], &e.to_string()))?;
    if let Some(bad) = file.applications.iter().position(|name| !is_application(name)) {
        let why = "expected an application name; only owners may deploy all applications";
        return Err(at(path, &bytes, &["applications", &bad.to_string()], why));
    }
    let until = file.until.map(|text| {
        let date = Date::parse(&text).or_else(|| Date::parse(&format!("{text}T00:00:00Z")));
        let why = "expected a date such as 2031-04-05, or a time such as 2031-04-05T06:00:00Z";
        date.ok_or_else(|| at(path, &bytes, &["until"], why))
    });
    Ok(Who {
        name: name.into(),
        key,
        until: until.transpose()?,
        applications: Some(file.applications),
    })
}

/// Rejects a rules file that other users can modify, because these files determine which programs root runs.
fn guard(path: &Path) -> Result<(), String> {
    let stat = fs::metadata(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let ours = [0, nix::unistd::geteuid().as_raw()].contains(&stat.uid());
    match ours && stat.mode() & 0o022 == 0 {
        true => Ok(()),
        false => Err(format!(
            "{0} is writable by users other than root; run: chown root {0}; chmod go-w {0}",
            path.display()
        )),
    }
}

fn decode<T: Typed + serde::de::DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, String> {
    let document = Document::parse_bytes(&path.display().to_string(), bytes);
    document.decode(&T::KIND).map_err(|problems| problems.in_short())
}

/// Formats a validation error with the source position of the value at the key path `keys`.
fn at(path: &Path, bytes: &[u8], keys: &[&str], why: &str) -> String {
    let document = Document::parse_bytes(&path.display().to_string(), bytes);
    let keys: Vec<String> = keys.iter().map(|key| key.to_string()).collect();
    let place = document.place_of(&keys).unwrap_or(START);
    let problems = Problems {
        sources: document.sources().clone(),
        list: vec![Problem::new(Stage::Validation, place, why)],
    };
    problems.in_short()
}

#[cfg(test)]
pub(super) mod tests;
