//! Computes a digest of a role's variables and templates, to decide whether the role must be rendered again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use sha1::{Digest, Sha1};

use super::Variables;
use crate::config::document::{plain_relative, read_limited};
use crate::verwalter::template::folder;

/// Variables that can differ on every render and are therefore excluded from the fingerprint.
const FLEETING: [&str; 3] = ["timestamp", "deployment_id", "verwalter_version"];
/// Templates that use this variable depend on the whole schedule.
const SCHEDULE: &[u8] = b"full_schedule";

/// The digest of a template directory, and whether its templates use the full schedule.
#[derive(Clone)]
struct Tree {
    digest: String,
    uses_schedule: bool,
}

/// A digest of the inputs from which a role is rendered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// The digest of the role's variables and templates.
    pub own: String,
    /// Whether the templates use `full_schedule`.
    pub uses_schedule: bool,
}

impl Fingerprint {
    /// Returns a string that identifies all inputs of the render. It includes `schedule_hash` if the
    /// templates use the full schedule.
    pub fn text(&self, schedule: &str) -> String {
        let schedule = if self.uses_schedule { schedule } else { "" };
        format!("{} {schedule}", self.own)
    }
}

/// A cache of template directory digests, so that each directory is read only once.
pub struct Templates {
    root: PathBuf,
    seen: BTreeMap<String, Tree>,
}

impl Templates {
    /// Creates an empty cache for the templates in the configuration directory `config`.
    pub fn new(config: &Path) -> Templates {
        Templates {
            root: config.join("templates"),
            seen: BTreeMap::new(),
        }
    }

    /// Returns the fingerprint of a role with `variables`.
    pub fn fingerprint(&mut self, variables: &Variables) -> Fingerprint {
        let template = variables
            .get("template")
            .and_then(|t| t.as_str())
            .unwrap_or_default();
        let root = &self.root;
        let tree = self
            .seen
            .entry(template.to_string())
            .or_insert_with(|| survey(root, template));
        let lasting = variables
            .iter()
            .filter(|(name, _)| !FLEETING.contains(&name.as_str()));
        let mut sum = Sha1::new();
        for (name, value) in lasting {
            add(&mut sum, name.as_bytes());
            add(&mut sum, value.to_string().as_bytes());
        }
        add(&mut sum, tree.digest.as_bytes());
        Fingerprint {
            own: format!("{:x}", sum.finalize()),
            uses_schedule: tree.uses_schedule,
        }
    }
}

/// Computes the digest of a template directory. If the directory is unreadable, the error message serves as
/// the digest, and the render reports the error later.
fn survey(root: &Path, template: &str) -> Tree {
    digest(root, template).unwrap_or_else(|e| Tree {
        digest: e.to_string(),
        uses_schedule: false,
    })
}

fn digest(root: &Path, template: &str) -> io::Result<Tree> {
    let folder = plain_relative(Path::new(template)).ok_or(io::ErrorKind::InvalidInput)?;
    let folder = root.join(folder);
    let mut sum = Sha1::new();
    let mut uses_schedule = false;
    for name in folder::files(&folder)? {
        let bytes = read_limited(&folder.join(&name))?;
        uses_schedule |= bytes.windows(SCHEDULE.len()).any(|w| w == SCHEDULE);
        add(&mut sum, name.as_bytes());
        add(&mut sum, &bytes);
    }
    Ok(Tree {
        digest: format!("{:x}", sum.finalize()),
        uses_schedule,
    })
}

/// Hashes `bytes` with a length prefix, so that the boundaries between fields are unambiguous.
fn add(sum: &mut Sha1, bytes: &[u8]) {
    sum.update((bytes.len() as u64).to_le_bytes());
    sum.update(bytes);
}
