//! Finds the images that the schedule file and its backups refer to.
//!
//! The distribution process reads the file itself, on demand. A schedule can be several megabytes, and
//! scanning it in the daemon would delay heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flate2::read::GzDecoder;
use serde_json::Value;

use super::list;
use crate::carrier::lines::{names_of_images, Role};

/// Maximum age of the schedule backups whose images are retained for a rollback.
const BACKUPS: Duration = Duration::from_secs(24 * 3600);

/// Reads image references from the schedule file and caches the roles of each node.
#[derive(Debug)]
pub struct Scheduled {
    file: PathBuf,
    /// Modification time of the schedule file when `roles` was computed.
    written: Option<SystemTime>,
    roles: BTreeMap<String, Vec<Role>>,
}

impl Scheduled {
    /// Creates a reader for the schedule in `file`.
    pub fn new(file: &Path) -> Scheduled {
        Scheduled {
            file: file.into(),
            written: None,
            roles: BTreeMap::new(),
        }
    }

    /// Returns the roles that refer to images, indexed by node name.
    pub fn roles(&mut self) -> &BTreeMap<String, Vec<Role>> {
        let written = written(&self.file);
        if written != self.written {
            self.written = written;
            self.roles = roles(&read(&self.file).unwrap_or_default()["data"]);
        }
        &self.roles
    }

    /// Returns all images named in the schedule or in a backup from the last 24 hours. Fails if the schedule
    /// is unreadable.
    pub fn images(&self) -> Result<BTreeSet<String>, String> {
        let mut found = BTreeSet::new();
        match read(&self.file) {
            Ok(schedule) => names_of_images(&schedule, &mut found),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(format!("{}: {e}", self.file.display())),
        }
        let is_recent =
            |path: &PathBuf| written(path).is_some_and(|at| at.elapsed().unwrap_or_default() < BACKUPS);
        let beside = self.file.parent().map(list).unwrap_or_default();
        // Skip unreadable backups, because they cannot be restored anyway.
        for backup in beside
            .into_iter()
            .filter(|path| *path != self.file)
            .filter(is_recent)
        {
            names_of_images(&read(&backup).unwrap_or_default(), &mut found);
        }
        Ok(found)
    }
}

fn written(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

fn read(path: &Path) -> io::Result<Value> {
    Ok(match path.extension().is_some_and(|end| end == "gz") {
        true => serde_json::from_reader(BufReader::new(GzDecoder::new(File::open(path)?)))?,
        false => serde_json::from_slice(&fs::read(path)?)?,
    })
}

fn roles(data: &Value) -> BTreeMap<String, Vec<Role>> {
    let of_node = |node: &Value| {
        let roles = node["roles"].as_object().into_iter().flatten();
        let roles = roles.map(|(name, here)| {
            let sources = [here, &node["vars"], &data["roles"][name], &data["vars"]];
            Role::of(sources.into_iter().filter_map(Value::as_object))
        });
        roles.filter(|role| !role.images.is_empty()).collect()
    };
    let nodes = data["nodes"].as_object().into_iter().flatten();
    nodes.map(|(name, node)| (name.clone(), of_node(node))).collect()
}
