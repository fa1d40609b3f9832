//! Computes a digest of the templates and template variables of a role (an application). The digest decides
//! whether the role's configuration files must be rendered again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use common::config::document::{normalize_relative, read_limited};
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};
use verwalter_model::schedule::roles;

use super::RoleTemplateVariables;
use crate::template_engines::directory;

/// Template variables that can differ each time the templates are rendered. They are excluded from the digest
/// that decides whether to render again.
const VOLATILE_VARIABLES: [&str; 3] = ["timestamp", "deployment_id", "verwalter_version"];
/// Name of the template variable that holds the whole schedule (the scheduler's output for the entire
/// cluster). A template that mentions this name depends on every part of the schedule.
const FULL_SCHEDULE_VARIABLE: &[u8] = b"full_schedule";

/// The digest of a template directory, and whether its templates use the `full_schedule` variable (the
/// scheduler's output for the entire cluster).
#[derive(Clone)]
struct TemplateDirDigest {
    digest: String,
    uses_schedule: bool,
}

/// A digest of the templates and variables from which the configuration files of a role (an application) are
/// rendered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRenderFingerprint {
    /// The digest of the templates and template variables of the role (application).
    pub digest: String,
    /// Whether the templates use the `full_schedule` variable, which holds the scheduler's output for the
    /// entire cluster.
    pub uses_schedule: bool,
}

impl RoleRenderFingerprint {
    /// Returns a string that identifies all inputs of template rendering. If the templates use the
    /// `full_schedule` variable, the string includes `schedule_hash`, the hash of the scheduler's whole
    /// output.
    pub fn with_schedule(&self, schedule_hash: &str) -> String {
        let schedule_hash = if self.uses_schedule { schedule_hash } else { "" };
        format!("{} {schedule_hash}", self.digest)
    }
}

/// A cache of template directory digests, so that each directory is read only once.
pub struct TemplateDigestCache {
    root: PathBuf,
    digests: BTreeMap<String, TemplateDirDigest>,
}

impl TemplateDigestCache {
    /// Creates an empty cache for the templates in the configuration directory `config`.
    pub fn new(config: &Path) -> TemplateDigestCache {
        TemplateDigestCache {
            root: config.join("templates"),
            digests: BTreeMap::new(),
        }
    }

    /// Returns the digest of the templates and template `variables` of one role (application).
    pub fn fingerprint(&mut self, variables: &RoleTemplateVariables) -> RoleRenderFingerprint {
        let template = roles::template(variables).unwrap_or_default();
        let root = &self.root;
        let tree = self
            .digests
            .entry(template.to_string())
            .or_insert_with(|| digest_or_error(root, template));
        let stable = variables
            .iter()
            .filter(|(name, _)| !VOLATILE_VARIABLES.contains(&name.as_str()));
        let mut hasher = Sha1::new();
        for (name, value) in stable {
            hash_field(&mut hasher, name.as_bytes());
            hash_field(&mut hasher, value.to_string().as_bytes());
        }
        hash_field(&mut hasher, tree.digest.as_bytes());
        RoleRenderFingerprint {
            digest: hasher.finalize().to_hex(),
            uses_schedule: tree.uses_schedule,
        }
    }
}

/// Computes the digest of a template directory. If the directory is unreadable, the error message serves as
/// the digest. The error is reported later, when the templates are rendered.
fn digest_or_error(root: &Path, template: &str) -> TemplateDirDigest {
    digest(root, template).unwrap_or_else(|e| TemplateDirDigest {
        digest: e.to_string(),
        uses_schedule: false,
    })
}

fn digest(root: &Path, template: &str) -> io::Result<TemplateDirDigest> {
    let folder = normalize_relative(Path::new(template)).ok_or(io::ErrorKind::InvalidInput)?;
    let folder = root.join(folder);
    let mut hasher = Sha1::new();
    let mut uses_schedule = false;
    for name in directory::list_files(&folder)? {
        let bytes = read_limited(&folder.join(&name))?;
        uses_schedule |= bytes
            .windows(FULL_SCHEDULE_VARIABLE.len())
            .any(|w| w == FULL_SCHEDULE_VARIABLE);
        hash_field(&mut hasher, name.as_bytes());
        hash_field(&mut hasher, &bytes);
    }
    Ok(TemplateDirDigest {
        digest: hasher.finalize().to_hex(),
        uses_schedule,
    })
}

/// Hashes `bytes` with a length prefix, so that the boundaries between fields are unambiguous.
fn hash_field(hasher: &mut Sha1, bytes: &[u8]) {
    hasher.update((bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}
