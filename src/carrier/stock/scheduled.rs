//! What the schedule on the disk says about images. It is read here, and only when that is asked: it can have megabytes, and
//! verwalter has no time for them between two heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flate2::read::GzDecoder;
use serde_json::Value;

use super::list;
use crate::carrier::lines::{names_of_images, Role};

/// One can go back to the schedules of this time.
const BACKUPS: Duration = Duration::from_secs(24 * 3600);

/// See the module.
#[derive(Debug)]
pub struct Scheduled {
    file: PathBuf,
    /// When the file was written that `roles` are of.
    written: Option<SystemTime>,
    roles: BTreeMap<String, Vec<Role>>,
}

impl Scheduled {
    /// Of the schedule in a file.
    pub fn new(file: &Path) -> Scheduled {
        Scheduled {
            file: file.into(),
            written: None,
            roles: BTreeMap::new(),
        }
    }

    /// By machine its roles that name images.
    pub fn roles(&mut self) -> &BTreeMap<String, Vec<Role>> {
        let written = written(&self.file);
        if written != self.written {
            self.written = written;
            self.roles = roles(&read(&self.file).unwrap_or_default()["data"]);
        }
        &self.roles
    }

    /// All images that it names, or a backup of the last day. Errors: it cannot be read.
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
        // There is no way back to one that cannot be read.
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
