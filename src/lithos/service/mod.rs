//! The commands that act on one service: `lithos logs`, `lithos restart` and `lithos exec`.

pub mod exec;
mod exec_streams;
pub(super) mod flags;
pub mod logs;
pub mod restart;

use std::collections::BTreeMap;
use std::path::PathBuf;

use self::flags::ServiceOptions;
use crate::config::{self, LithosMasterConfig, ProcessesFileConfig, SandboxConfig};
use crate::instance::is_component;
use crate::tree::configuration::last_good;
use crate::tree::lifecycle::{DesiredDaemonConfig, split_name};

/// The service or instance that the command line names as `SANDBOX/PROCESS` or `SANDBOX/PROCESS.N`.
struct SelectedService {
    master_path: PathBuf,
    master: LithosMasterConfig,
    sandbox: String,
    process: String,
    /// `None` selects all instances.
    index: Option<u32>,
    /// The supervisor's active configuration of the service. Only root can read it.
    active: Option<DesiredDaemonConfig>,
}

impl SelectedService {
    fn from_options(options: &ServiceOptions) -> Result<SelectedService, String> {
        let name = &options.name;
        let (sandbox, process) = name.split_once('/').unwrap_or((name, ""));
        if !is_component(sandbox) {
            return Err(format!(
                "invalid service name {name:?}; write SANDBOX/PROCESS, as lithos ps shows it"
            ));
        }
        let master_path = std::path::absolute(&options.master).map_err(|e| format!("--master: {e}"))?;
        let mut service = SelectedService {
            master: config::read(&master_path).map_err(|e| e.to_string())?,
            master_path,
            sandbox: sandbox.into(),
            process: process.into(),
            index: None,
            active: None,
        };
        // The active configuration comes first, so that a mistake in a file does not disable these commands.
        let mut active: BTreeMap<_, _> = last_good::read(&service.master.runtime_dir).unwrap_or_default();
        if !service.select_from(|key| active.contains_key(key)) {
            let processes = service.read_processes(&service.read_sandbox()?)?;
            let keys = Vec::from_iter(processes.keys().map(|process| format!("{sandbox}/{process}")));
            if !service.select_from(|key| keys.iter().any(|known| known == key)) {
                let known = if keys.is_empty() {
                    "none".into()
                } else {
                    keys.join(", ")
                };
                return Err(format!(
                    "no service is named {name:?}; the services of {sandbox} are: {known}"
                ));
            }
        }
        service.active = active.remove(&service.key());
        Ok(service)
    }

    /// Returns whether the name refers to a known service. A process name can contain dots, so a numeric
    /// suffix is split off only if the whole name is unknown.
    fn select_from(&mut self, is_known: impl Fn(&str) -> bool) -> bool {
        let name = self.key();
        match split_name(&name) {
            _ if is_known(&name) => true,
            Some((key, index)) if is_known(key) => {
                self.process.truncate(key.len() - self.sandbox.len() - 1);
                self.index = Some(index);
                true
            }
            _ => false,
        }
    }

    /// Returns `SANDBOX/PROCESS`.
    fn key(&self) -> String {
        format!("{}/{}", self.sandbox, self.process)
    }

    /// Returns whether the container `name` (`SANDBOX/PROCESS.N`) is selected.
    fn includes(&self, name: &str) -> bool {
        split_name(name).is_some_and(|(key, index)| {
            key == self.key() && self.index.is_none_or(|selected| selected == index)
        })
    }

    fn read_sandbox(&self) -> Result<SandboxConfig, String> {
        let dir = self.master.sandboxes_dir(&self.master_path);
        config::read(&dir.join(format!("{}.yaml", self.sandbox))).map_err(|e| e.to_string())
    }

    fn read_processes(&self, sandbox: &SandboxConfig) -> Result<ProcessesFileConfig, String> {
        let file = self
            .master
            .processes_file(&self.sandbox, sandbox, &self.master_path);
        config::read(&file).map_err(|e| e.to_string())
    }
}

pub(super) fn require_root() -> Result<(), String> {
    match nix::unistd::geteuid().is_root() {
        true => Ok(()),
        false => Err("this command needs root; run it with sudo".into()),
    }
}
