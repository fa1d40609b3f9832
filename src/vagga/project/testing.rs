//! Sample configurations and projects for the unit tests of vagga's crates.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use common::service::CommonCommandOptions;
use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
use sys::testing::TestTempDir;
use vagga_base::failure::VaggaError;
use vagga_base::ids::ContainerIdMaps;

use crate::config::compose::ProjectVariableSource;
use crate::config::load::load_project_with;
use crate::config::{
    CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, ServiceGroupConfig, ServiceSpec,
    VaggaContainerConfig, VaggaProject, VaggaSettings,
};
use crate::storage::ProjectStorage;

/// Loads a project without variables from the command line.
pub fn load_project(cwd: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<VaggaProject, VaggaError> {
    load_project_with(cwd, env, ProjectVariableSource::default())
}

/// Returns a command that runs `true` in container `c` with default options.
pub fn command() -> ServiceSpec {
    ServiceSpec {
        container: "c".into(),
        run: CommandScriptOrArgv::Command(vec!["true".into()]),
        ..ServiceSpec::default()
    }
}

/// Returns a `!Supervise` command (service group) with the given services.
pub fn group<const N: usize>(children: [(&str, ServiceSpec); N]) -> ServiceGroupConfig {
    let child =
        |(n, c): (&str, ServiceSpec)| (n.to_string(), crate::config::ServiceCommandConfig::Command(c));
    ServiceGroupConfig {
        common: CommonCommandOptions::default(),
        mode: Default::default(),
        children: children.into_iter().map(child).collect(),
        kill_unresponsive_after: 2,
    }
}

/// Returns a container with no build steps.
pub fn container() -> VaggaContainerConfig {
    VaggaContainerConfig {
        setup: Vec::new(),
        data_dirs: Vec::new(),
        image_cache_url: None,
        image_cache_keyring: None,
        image_cache_sha256: None,
        auto_clean: false,
        uids: Vec::new(),
        gids: Vec::new(),
        environ: BTreeMap::new(),
        environ_file: None,
        default_shell: Vec::new(),
        resolv_conf_path: None,
        hosts_file_path: None,
        volumes: BTreeMap::new(),
    }
}

/// Returns a configuration with the given commands and an empty container named `c`.
pub fn config<const N: usize>(commands: [(&str, ProjectCommandConfig); N]) -> ProjectConfig {
    ProjectConfig {
        commands: commands.into_iter().map(|(n, c)| (n.to_string(), c)).collect(),
        containers: BTreeMap::from([("c".to_string(), container())]),
        ..ProjectConfig::default()
    }
}

/// Creates a project in a new directory `app` under `t`. Its storage is under `t` too.
pub fn project(t: &TestTempDir, mut settings: VaggaSettings) -> VaggaProject {
    fs::create_dir_all(settings.storage_dir.get_or_insert(t.0.join("storage"))).unwrap();
    let root = t.0.join("app");
    fs::create_dir_all(&root).unwrap();
    VaggaProject {
        root,
        settings,
        ..VaggaProject::default()
    }
}

/// Returns ID maps that map the owner of `dir` to root in the container.
pub fn owner_as_root_maps(dir: &Path) -> ContainerIdMaps {
    let meta = fs::metadata(dir).unwrap();
    let single = |outside| {
        UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside,
            count: 1,
        }])
    };
    ContainerIdMaps {
        uid: single(meta.uid()),
        gid: single(meta.gid()),
        method: IdMapWriteMethod::SingleId,
    }
}

/// Returns a `ProjectStorage` in the project's `.vagga` directory, which does not need to exist.
pub fn storage_in(project: &Path) -> ProjectStorage {
    ProjectStorage::in_dir(project.join(".vagga"))
}
