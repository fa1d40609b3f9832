//! Sample configurations for vagga's unit tests.

use std::collections::BTreeMap;

use crate::config::command::CommonCommandOptions;
use crate::config::{
    CommandScriptOrArgv, ContainerCommandConfig, ProjectCommandConfig, ProjectConfig, ServiceGroupConfig,
    VaggaContainerConfig,
};

/// Returns a command that runs `true` in container `c` with default options.
pub fn command() -> ContainerCommandConfig {
    ContainerCommandConfig {
        common: CommonCommandOptions::default(),
        container: "c".into(),
        run: CommandScriptOrArgv::Command(vec!["true".into()]),
        work_dir: None,
        accepts_arguments: None,
        environ: BTreeMap::new(),
        volumes: BTreeMap::new(),
        write_mode: Default::default(),
        user_id: 0,
        external_user_id: None,
        group_id: 0,
        supplementary_gids: Vec::new(),
        pid1mode: Default::default(),
        network: None,
        after: Vec::new(),
        ready: None,
        health: None,
        after_start: Vec::new(),
        restart_with: Vec::new(),
        healthcheck: None,
        stop_signal: None,
        stop_timeout: None,
        tty: false,
        stdin_open: false,
        watch: Vec::new(),
        job: false,
        restart: Default::default(),
    }
}

/// Returns a `!Supervise` command (service group) with the given services.
pub fn group<const N: usize>(children: [(&str, ContainerCommandConfig); N]) -> ServiceGroupConfig {
    let child = |(n, c): (&str, ContainerCommandConfig)| {
        (n.to_string(), crate::config::ServiceCommandConfig::Command(c))
    };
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
