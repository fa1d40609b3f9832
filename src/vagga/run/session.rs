//! Supports interactive work in a container: the command's settings for `vagga exec`, and a locale, a Git
//! identity and a shell history for programs that run on a terminal.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

pub use common::container::overrides::ServiceSettingOverrides;
use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};
use common::service::ServicePrivileges;
use serde_derive::{Deserialize, Serialize};
use sys::host_program;
use sys::path::ConfinedRootDir;
use vagga_base::environ_file::EnvironmentVariableMap;

use super::planning::spec::VaggaProcessSpec;

const SESSION_DIR: &str = "/dev/.session";
const SETTINGS_FILE: &str = "/dev/.session/command.json";
const GIT_CONFIG_FILE: &str = "/dev/.session/gitconfig";
const HISTORY_DIR: &str = "/dev/.session/cache";
const MAX_SETTINGS_BYTES: u64 = 32 << 20;

/// Adds the session directory to `ops`, whose first operation must mount `/dev`. `history` is a persistent
/// directory of the command's user.
///
/// The directory precedes all volumes, so that session files are never written to a volume at `/dev`.
pub fn add_mounts(ops: &mut Vec<MountOperation>, history: Option<BindMountSource>) {
    let dir = MountOperation::Dir {
        path: SESSION_DIR.into(),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    };
    let history = history.map(|source| MountOperation::Bind {
        source,
        target: HISTORY_DIR.into(),
        write: true,
    });
    ops.splice(1..1, std::iter::once(dir).chain(history));
}

/// Stores the settings of `process` in its container, and adds any interactive defaults to `environ`.
pub fn prepare(process: &VaggaProcessSpec, environ: &mut EnvironmentVariableMap) {
    if !process
        .plan
        .ops
        .iter()
        .any(|op| op.target() == Path::new(SESSION_DIR))
    {
        return;
    }
    let (uid, gid, groups) = process.ids.ids(&process.maps);
    let settings = CommandStartSettings {
        uid,
        gid,
        groups: groups.map(<[u32]>::to_vec),
        limits: process.ids.limits.clone(),
        work_dir: process.work_dir.clone().into(),
        environ: environ.clone().into_iter().collect(),
    };
    if let Err(e) = settings.store() {
        log::info!("cannot store the command's settings for `vagga exec`: {e}");
    }
    if let Some(defaults) = &process.interactive {
        defaults.apply(uid, environ);
    }
}

/// The settings with which a container's command was started. The running process is no substitute, because
/// entrypoints switch users and directories, and servers overwrite their environment with a process title.
///
/// The container can modify the stored copy, so it must not determine namespaces or grant capabilities.
#[derive(Debug, Serialize, Deserialize)]
pub struct CommandStartSettings {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups, or `None` to keep the caller's host groups.
    pub groups: Option<Vec<u32>>,
    #[serde(default)]
    pub limits: ServicePrivileges,
    pub work_dir: OsString,
    pub environ: Vec<(OsString, OsString)>,
}

impl CommandStartSettings {
    fn store(&self) -> io::Result<()> {
        create_file(SETTINGS_FILE, 0o600, &serde_json::to_vec(self)?)
    }

    /// Loads the settings of the container whose root directory is `root`.
    pub fn load(root: &ConfinedRootDir) -> io::Result<CommandStartSettings> {
        let mut json = Vec::new();
        root.open_read(SETTINGS_FILE)?
            .take(MAX_SETTINGS_BYTES)
            .read_to_end(&mut json)?;
        Ok(serde_json::from_slice(&json)?)
    }
}

/// The defaults for a program whose stdin is a terminal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InteractiveDefaults {
    git_config: Option<String>,
}

impl InteractiveDefaults {
    /// Reads the defaults on the host. Returns `None` if stdin is not a terminal.
    pub fn detect() -> Option<InteractiveDefaults> {
        io::stdin().is_terminal().then(|| InteractiveDefaults {
            git_config: git_identity_config(),
        })
    }

    /// Adds the variables that `environ` does not set. Must be called in the container, before switching to
    /// the user `uid`.
    pub fn apply(&self, uid: u32, environ: &mut EnvironmentVariableMap) {
        let mut set_default = |name: &str, value: &str| {
            environ.entry(name.into()).or_insert_with(|| value.into());
        };
        set_default("LANG", "C.UTF-8");
        if Path::new(HISTORY_DIR).is_dir() {
            set_default("HISTFILE", &format!("{HISTORY_DIR}/shell-history.{uid}"));
        }
        if let Some(config) = &self.git_config {
            match create_file(GIT_CONFIG_FILE, 0o644, config.as_bytes()) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                    log::info!("cannot pass on the Git identity: {e}")
                }
                _ => set_default("GIT_CONFIG_SYSTEM", GIT_CONFIG_FILE),
            }
        }
    }
}

/// Returns a system-wide Git configuration with the user's name and email address. Unlike `GIT_AUTHOR_NAME`,
/// such a file does not override the identity of a repository. Other settings may contain credentials.
fn git_identity_config() -> Option<String> {
    let arguments = ["config", "--get-regexp", r"^user\.(name|email)$"];
    let output = host_program::command("git").args(arguments).output().ok()?;
    let setting = |line: &str| {
        let (key, value) = line.strip_prefix("user.")?.split_once(' ')?;
        let value = value.replace('\\', r"\\").replace('"', "\\\"");
        Some(format!("{key} = \"{value}\"\n"))
    };
    let settings: String = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(setting)
        .collect();
    (!settings.is_empty()).then(|| format!("[user]\n{settings}[include]\npath = /etc/gitconfig\n"))
}

fn create_file(path: &str, mode: u32, content: &[u8]) -> io::Result<()> {
    ConfinedRootDir::open("/")?
        .create_new(path, mode)?
        .write_all(content)
}
