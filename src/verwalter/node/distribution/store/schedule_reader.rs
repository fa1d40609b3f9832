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
use serde::de::DeserializeOwned;
use serde_derive::Deserialize;
use serde_json::Value;
use verwalter_model::distribution::ipc::{RoleImagesAndHealth, collect_image_names};

use super::list_directory;

/// Maximum age of the schedule backups whose images are retained for a rollback.
const BACKUP_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Reads from the schedule file which images are in use, and caches the result for each node.
#[derive(Debug)]
pub struct ScheduledImageNameReader {
    file: PathBuf,
    /// Modification time of the schedule file when `roles` was computed.
    modified_at: Option<SystemTime>,
    roles: BTreeMap<String, Vec<RoleImagesAndHealth>>,
}

/// A schedule file without the scheduler's own state, which is most of it.
#[derive(Default, Deserialize)]
struct ScheduledRoles {
    data: RoleSections,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RoleSections {
    nodes: Value,
    roles: Value,
    vars: Value,
}

impl ScheduledImageNameReader {
    /// Creates a reader for the schedule in `file`.
    pub fn new(file: &Path) -> ScheduledImageNameReader {
        ScheduledImageNameReader {
            file: file.into(),
            modified_at: None,
            roles: BTreeMap::new(),
        }
    }

    /// Returns, for each node name, the image usage of the roles (applications) that the schedule assigns to
    /// that node. Roles without images are omitted.
    pub fn roles(&mut self) -> &BTreeMap<String, Vec<RoleImagesAndHealth>> {
        let modified_at = modification_time(&self.file);
        if modified_at != self.modified_at {
            self.modified_at = modified_at;
            let schedule: ScheduledRoles = read_schedule(&self.file).unwrap_or_default();
            self.roles = roles_by_node(&schedule.data);
        }
        &self.roles
    }

    /// Returns all images named in the schedule or in a backup from the last 24 hours. Fails if the schedule
    /// is unreadable.
    pub fn images(&self) -> Result<BTreeSet<String>, String> {
        let mut found = BTreeSet::new();
        match read_schedule(&self.file) {
            Ok(schedule) => collect_image_names(&schedule, &mut found),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(format!("{}: {e}", self.file.display())),
        }
        let is_recent = |path: &PathBuf| {
            modification_time(path).is_some_and(|at| at.elapsed().unwrap_or_default() < BACKUP_RETENTION)
        };
        let siblings = self.file.parent().map(list_directory).unwrap_or_default();
        // Skip unreadable backups, because they cannot be restored anyway.
        for backup in siblings
            .into_iter()
            .filter(|path| *path != self.file)
            .filter(is_recent)
        {
            collect_image_names(&read_schedule(&backup).unwrap_or_default(), &mut found);
        }
        Ok(found)
    }
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

fn read_schedule<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(if path.extension().is_some_and(|end| end == "gz") {
        serde_json::from_reader(BufReader::new(GzDecoder::new(File::open(path)?)))?
    } else {
        serde_json::from_slice(&fs::read(path)?)?
    })
}

fn roles_by_node(data: &RoleSections) -> BTreeMap<String, Vec<RoleImagesAndHealth>> {
    let node_roles = |node: &Value| {
        let roles = node["roles"].as_object().into_iter().flatten();
        let roles = roles.map(|(name, node_variables)| {
            let sources = [node_variables, &node["vars"], &data.roles[name], &data.vars];
            RoleImagesAndHealth::from_variables(sources.into_iter().filter_map(Value::as_object))
        });
        roles.filter(|role| !role.images.is_empty()).collect()
    };
    let nodes = data.nodes.as_object().into_iter().flatten();
    nodes
        .map(|(name, node)| (name.clone(), node_roles(node)))
        .collect()
}
