//! A temporary project on disk for tests of version hashes.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::*;
use crate::sys::namespace::{IdMap, IdMapping, MapMethod};
use crate::vagga::config::range::default_ranges;
use crate::vagga::config::{Config, Container, Settings, Step};
use crate::vagga::storage::tests::Temp;

/// Returns ID maps that map the owner of `dir` to root in the container.
pub(crate) fn owners(dir: &Path) -> IdMaps {
    let meta = fs::metadata(dir).unwrap();
    let single = |outside| {
        IdMap(vec![IdMapping {
            inside: 0,
            outside,
            count: 1,
        }])
    };
    IdMaps {
        uid: single(meta.uid()),
        gid: single(meta.gid()),
        method: MapMethod::SingleId,
    }
}

/// Returns a `Storage` in the project's `.vagga` directory, which does not need to exist.
pub(crate) fn storage_in(project: &Path) -> Storage {
    let base = project.join(".vagga");
    Storage {
        vagga_dir: base.clone(),
        cache: base.join(".cache"),
        shared: base.join(".cache"),
        link_prefix: PathBuf::new(),
        base,
    }
}

/// A temporary project whose files belong to root in its containers.
pub(super) struct Fixture {
    pub dir: Temp,
    pub project: Project,
    pub storage: Storage,
    pub ids: IdMaps,
}

impl Fixture {
    pub(super) fn new(containers: Vec<(&str, Container)>) -> Fixture {
        let dir = Temp::new("version");
        let project = Project {
            root: dir.0.clone(),
            work_dir: PathBuf::new(),
            config: Config {
                containers: containers.into_iter().map(|(n, c)| (n.to_string(), c)).collect(),
                ..Config::default()
            },
            origins: Default::default(),
            settings: Settings::default(),
        };
        Fixture {
            storage: Storage::open(&project).unwrap(),
            ids: owners(&dir.0),
            project,
            dir,
        }
    }

    pub(super) fn version(&self, name: &str) -> Result<Version, VersionError> {
        version(&self.project, &self.storage, &self.ids, name)
    }

    pub(super) fn write(&self, name: &str, data: &str) {
        let path = self.dir.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, data).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    }

    pub(super) fn git(&self, args: &[&str]) {
        let ok = std::process::Command::new("git")
            .arg("-C")
            .arg(&self.dir.0)
            .args(["-c", "user.name=t", "-c", "user.email=t@example.org"])
            .args(args)
            .output()
            .unwrap()
            .status
            .success();
        assert!(ok, "git {args:?}");
    }
}

pub(super) fn container(setup: Vec<Step>) -> Container {
    Container {
        setup,
        uids: default_ranges(),
        gids: default_ranges(),
        ..crate::vagga::config::samples::container()
    }
}
