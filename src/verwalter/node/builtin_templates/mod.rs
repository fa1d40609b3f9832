//! The built-in templates, which apply the schedule of applications to this node.
//!
//! | Module | Purpose |
//! |---|---|
//! | `application` | `builtin/application`: data directory, hosts file and processes file |
//! | `network` | `builtin/network`: applies the three generated configurations below |
//! | `topology` | validates the variables of `builtin/network`, and saves them for the daemon and the next boot |
//! | `interfaces` | bridges, routes and WireGuard |
//! | `mesh` | the address, rules and WireGuard peers of an encrypted cluster |
//! | `ruleset` | the nftables table, which isolates applications |
//! | `load_balancer` | the rules that select an instance, and that reset connections to a lost node |
//! | `nft_script` | formats `nft` commands |
//! | `caddy` | the Caddyfile |
//! | `caddy_site` | the directives of one domain: its settings and routes |
//! | `caddy_proxy` | the proxying of one route: connection reuse and retries |
//! | `caddy_log` | the access log |
//! | `caddy_files` | the owner's certificates and the log directory |
//! | `rollout_assets` | finds a page's assets while two releases run |
//! | `port_forwarding` | the published TCP and UDP ports |
//! | `caddy_reload` | reloads Caddy without failing requests |
//! | `console_site` | the site of the web UI |
//! | `host_checks` | finds host settings that break the containers' network |

mod application;
mod caddy;
mod caddy_files;
mod caddy_log;
mod caddy_proxy;
mod caddy_reload;
mod caddy_site;
pub mod console_site;
mod host_checks;
mod interfaces;
mod load_balancer;
mod mesh;
mod network;
pub mod nft_script;
mod port_forwarding;
mod rollout_assets;
pub mod ruleset;
pub mod service_backends;
#[cfg(test)]
mod tests;
pub mod topology;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub use self::caddy::{served_domains, OPTIONS_DIR as CADDY_OPTIONS_DIR, SITES_DIR as CADDY_SITES_DIR};
pub use self::interfaces::has_all_interfaces;
pub use self::mesh::is_intact as is_mesh_intact;
pub use self::network::{restore as restore_network, FORWARDING_SYSCTL};
use super::model::variables::{APPLICATION_TEMPLATE, NETWORK_TEMPLATE};
use crate::cluster::MachineId;
use crate::sys::fs::replace;
use crate::verwalter::render::commands::PreparedRenderCommand;
use crate::verwalter::render::run::RoleRenderSession;
use crate::verwalter::render::{exit, RoleRenderError};

/// A template that is implemented in Rust instead of a directory under `templates/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltinTemplate {
    Application,
    Network,
}

impl BuiltinTemplate {
    /// Returns the built-in template that a role's `variables` select, if any.
    pub fn selected_by(variables: &Map<String, Value>) -> Option<BuiltinTemplate> {
        match variables.get("template")?.as_str()? {
            APPLICATION_TEMPLATE => Some(BuiltinTemplate::Application),
            NETWORK_TEMPLATE => Some(BuiltinTemplate::Network),
            _ => None,
        }
    }

    /// Returns whether the role was scheduled for an earlier installation of this node. A reinstalled node can
    /// fetch the schedule before the leader has noticed the change, and would start the database without its data.
    pub fn is_for_other_installation(variables: &Map<String, Value>, own_id: MachineId) -> bool {
        BuiltinTemplate::selected_by(variables) == Some(BuiltinTemplate::Application)
            && variables
                .get("machine_id")
                .is_some_and(|id| *id != own_id.to_string())
    }

    /// Returns a temporary directory in memory, if the template has to work on a node with a full disk.
    pub fn memory_dir(self) -> Option<PathBuf> {
        let dir = Path::new("/run/verwalter-render");
        (self == BuiltinTemplate::Network && std::fs::create_dir_all(dir).is_ok()).then(|| dir.into())
    }

    pub fn apply(self, steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), RoleRenderError> {
        match self {
            BuiltinTemplate::Application => application::apply(steps),
            BuiltinTemplate::Network => network::apply(steps),
        }
    }
}

/// Performs and logs the changes of a built-in template. A dry run only logs them.
pub struct BuiltinRenderSteps<'a, 'b> {
    pub session: &'a mut RoleRenderSession<'b>,
    /// A private directory for the input files of programs.
    pub scratch_dir: &'a Path,
}

impl BuiltinRenderSteps<'_, '_> {
    fn variables<T: DeserializeOwned>(&self) -> Result<T, RoleRenderError> {
        T::deserialize(&self.session.input.variables).map_err(|e| {
            refused(format!(
                "invalid variables: {e}; correct the role in the scheduler"
            ))
        })
    }

    fn is_dry_run(&self) -> bool {
        self.session.input.dry_run
    }

    fn run(&mut self, program: &Path, arguments: &[&str]) -> Result<(), String> {
        let mut argv = vec![program.display().to_string()];
        argv.extend(arguments.iter().map(ToString::to_string));
        self.session.failure_output.clear();
        let result = self.session.run_step(&PreparedRenderCommand::Run(argv));
        result.map_err(|reason| match self.session.failure_output.as_str() {
            "" => reason,
            output => format!("{reason}: {output}"),
        })
    }

    /// Replaces a file atomically, without logging its content.
    fn write_unlogged(&mut self, path: &Path, text: &str, mode: u32) -> Result<(), String> {
        if self.is_dry_run() {
            return Ok(());
        }
        replace(path, text.as_bytes(), mode).map_err(|e| {
            format!(
                "cannot write {}: {e}; check free space and permissions",
                path.display()
            )
        })
    }

    fn write(&mut self, path: &Path, text: &str, mode: u32) -> Result<(), String> {
        self.session
            .log_line(&format!("+++ {} +++\n{}", path.display(), text.trim_end()));
        self.write_unlogged(path, text, mode)
    }

    /// Removes the files of `dir` that are not in `kept`. The next render repeats a removal that fails.
    fn remove_other_files(&self, dir: &str, kept: &BTreeSet<PathBuf>) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if !self.is_dry_run() && !kept.contains(&entry.path()) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }

    /// Writes the input file of a program, and returns its path.
    fn write_input(&mut self, name: &str, text: &str) -> Result<String, String> {
        let path: PathBuf = self.scratch_dir.join(name);
        self.write(&path, text, 0o600)?;
        Ok(path.display().to_string())
    }
}

/// Returns the error for a problem that was found before anything changed.
fn refused(message: String) -> RoleRenderError {
    RoleRenderError {
        code: exit::INVALID_TEMPLATES,
        message,
    }
}

/// Returns the error for a step that failed after earlier steps may have changed the node.
fn failed(message: String) -> RoleRenderError {
    RoleRenderError {
        code: exit::COMMAND_FAILED,
        message,
    }
}
