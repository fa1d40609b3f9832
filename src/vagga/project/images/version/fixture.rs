//! A temporary project on disk for tests of version hashes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use sys::host_program;
use sys::testing::TestTempDir;
use vagga_base::ids::configured_range::default_ranges;

use super::*;
use crate::config::{ProjectConfig, SetupStep, VaggaContainerConfig, VaggaSettings};
use crate::testing::owner_as_root_maps;

/// A temporary project whose files belong to root in its containers.
pub(super) struct VersionTestProject {
    pub dir: TestTempDir,
    pub project: VaggaProject,
    pub storage: ProjectStorage,
    pub ids: ContainerIdMaps,
}

impl VersionTestProject {
    pub(super) fn new(containers: Vec<(&str, VaggaContainerConfig)>) -> VersionTestProject {
        let dir = TestTempDir::new();
        let project = VaggaProject {
            root: dir.0.clone(),
            work_dir: PathBuf::new(),
            config: ProjectConfig {
                containers: containers.into_iter().map(|(n, c)| (n.to_string(), c)).collect(),
                ..ProjectConfig::default()
            },
            origins: Default::default(),
            settings: VaggaSettings::default(),
            ..VaggaProject::default()
        };
        std::fs::create_dir(dir.0.join(".vagga")).unwrap();
        VersionTestProject {
            storage: crate::testing::storage_in(&dir.0),
            ids: owner_as_root_maps(&dir.0),
            project,
            dir,
        }
    }

    pub(super) fn version(&self, name: &str) -> Result<ContainerVersionHash, VersionHashError> {
        version(&self.project, &self.storage, &self.ids, name)
    }

    pub(super) fn write(&self, name: &str, data: &str) {
        let path = self.dir.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, data).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    }

    pub(super) fn git(&self, args: &[&str]) {
        let ok = host_program::command("git")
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

pub(super) fn container(setup: Vec<SetupStep>) -> VaggaContainerConfig {
    VaggaContainerConfig {
        setup,
        uids: default_ranges(),
        gids: default_ranges(),
        ..crate::testing::container()
    }
}
