//! Plans a `!CapsuleCommand`. Such a command does not use a container image. It runs in the capsule, a
//! built-in helper container that holds only vagga, busybox and the project. The command can modify the
//! project and then build and run containers with `vagga _capsule`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation, MountPlan, RootfsBaseFilesystem};
use common::service::Pid1Mode;
use sys::interpreter;
use vagga_base::failure::VaggaError;
use vagga_base::fetch;
use vagga_base::ids::{self, CommandUidAndGids};
use vagga_project::config::command::CapsuleCommandConfig;
use vagga_project::container::program::ProgramInvocation;
use vagga_project::storage::ProjectStorage;

use super::build_shell;
use super::environ::{self, ConfiguredEnvVars};
use super::spec::{InvocationWideSettings, VaggaProcessSpec};
use crate::supervision::group::DEFAULT_GRACE_PERIOD;

/// The value of the `PATH` environment variable in the capsule (vagga's built-in helper container).
const CAPSULE_PATH: &str = "/vagga/bin:/bin";
/// Path of the cache directory inside the capsule (vagga's built-in helper container).
pub const CAPSULE_CACHE_DIR: &str = "/vagga/cache";
/// Path of the host's CA bundle inside the capsule (vagga's built-in helper container).
const CA_BUNDLE_PATH: &str = "/etc/ssl/certs/ca-certificates.crt";

impl InvocationWideSettings<'_> {
    /// Builds the process spec of a `!CapsuleCommand`, which runs in vagga's built-in helper container. Fails
    /// with exit code 121 if the host has no static busybox.
    pub fn plan_capsule(
        &self,
        info: &CapsuleCommandConfig,
        arguments: &[String],
        fixed: &[(String, String)],
    ) -> Result<VaggaProcessSpec, VaggaError> {
        let mut fixed = fixed.to_vec();
        fixed.push(("VAGGA_SETTINGS".into(), self.nested_settings()));
        let path = BTreeMap::from([("PATH".to_string(), CAPSULE_PATH.to_string())]);
        let empty = BTreeMap::new();
        let listen = info
            .common
            .pass_tcp_socket
            .as_deref()
            .map(crate::setup::socket::listen);
        Ok(VaggaProcessSpec {
            program: ProgramInvocation::new(&info.run, &[], arguments),
            work_dir: self.work_dir(info.work_dir.as_deref()),
            environ: environ::combine_layers(
                self.caller_env,
                &self.project.settings,
                self.globals,
                ConfiguredEnvVars {
                    image: &path,
                    file: None,
                    container: &empty,
                    command: &info.environ,
                    fixed: &fixed,
                },
            ),
            plan: MountPlan {
                base: RootfsBaseFilesystem::Tmpfs,
                ops: self.capsule_root()?,
            },
            project: None,
            setup_tasks: Vec::new(),
            ids: CommandUidAndGids::default(),
            creates_work_dir: false,
            interactive: None,
            maps: ids::maps_for(&info.uids, &info.gids)?,
            socket: listen.transpose()?,
            isolate_network: self.globals.isolate_network || info.common.isolate_network,
            probe: None,
            post_start: Vec::new(),
            pre_stop: Vec::new(),
            pid1: Pid1Mode::wait,
            grace: DEFAULT_GRACE_PERIOD,
            service: Default::default(),
            forbid_mounts: true,
            user_namespace: None,
            mount_fds: Vec::new(),
            transient: None,
            pending_volumes: Vec::new(),
            _image_locks: Vec::new(),
        })
    }

    /// Returns the settings, as JSON, for the nested vagga that runs in the capsule (vagga's built-in helper
    /// container).
    fn nested_settings(&self) -> String {
        let s = &self.project.settings;
        let mut settings = serde_json::json!({
            "version_check": s.version_check,
            "proxy_env_vars": s.proxy_env_vars,
            "build_lock_wait": s.build_lock_wait,
            "environ": s.environ,
            "index_all_images": s.index_all_images,
            "run_symlinks_as_commands": s.run_symlinks_as_commands,
            "cache_dir": CAPSULE_CACHE_DIR,
        });
        let optional = [
            ("ubuntu_mirror", s.ubuntu_mirror.clone()),
            ("alpine_mirror", s.alpine_mirror.clone()),
            ("debian_mirror", s.debian_mirror.clone()),
        ];
        for (name, value) in optional {
            if let (Some(map), Some(value)) = (settings.as_object_mut(), value) {
                map.insert(name.into(), value.into());
            }
        }
        settings.to_string()
    }

    /// Returns the mount operations that build the root file system of the capsule (vagga's built-in helper
    /// container). It consists of the root file system of `build_shell` plus the files that vagga needs to
    /// run.
    fn capsule_root(&self) -> Result<Vec<MountOperation>, VaggaError> {
        let busybox = build_shell::host_busybox()?;
        // Give the command a cache that is private to this project. The command can write to its cache, and
        // other projects trust the contents of a shared cache.
        let storage = ProjectStorage {
            cache: self.storage.images.join(".cache"),
            ..self.storage.clone()
        };
        storage.create_dir(&storage.cache)?;
        let is_host_root = nix::unistd::geteuid().is_root();
        let mut ops = build_shell::root_operations(self.project, &storage, &busybox, is_host_root);
        ops.push(create_dir_op("/tmp".as_ref(), 0o1777));
        ops.extend(applet_symlinks(&busybox)?);
        ops.extend(fetch::ca_bundle().map(|bundle| bind_file_op(bundle, CA_BUNDLE_PATH.into())));
        let vagga = std::env::current_exe().unwrap_or_default();
        ops.extend(
            shared_libraries(&vagga)
                .into_iter()
                .map(|path| bind_file_op(path.clone(), path)),
        );
        Ok(ops)
    }
}

fn create_dir_op(path: &Path, mode: u32) -> MountOperation {
    MountOperation::Dir {
        path: path.into(),
        mode,
        owner: FileOwnerOverride::default(),
    }
}

/// Returns an operation that bind-mounts a host file read-only.
fn bind_file_op(from: PathBuf, target: PathBuf) -> MountOperation {
    MountOperation::Bind {
        source: BindMountSource::Host(from),
        target,
        write: false,
    }
}

/// Returns operations that create a symlink in `/bin` for each busybox applet.
fn applet_symlinks(busybox: &Path) -> Result<Vec<MountOperation>, VaggaError> {
    let list = Command::new(busybox).arg("--list").output().map_err(|e| {
        VaggaError::new(format!(
            "cannot run {busybox:?} --list: {e}; reinstall the static busybox on the host"
        ))
    })?;
    let is_applet_name = |name: &&str| !["busybox", "", ".", ".."].contains(name) && !name.contains('/');
    let names = String::from_utf8_lossy(&list.stdout).into_owned();
    let link = |name| MountOperation::Symlink {
        path: Path::new("/bin").join(name),
        to: "busybox".into(),
    };
    Ok(names.lines().filter(is_applet_name).map(link).collect())
}

/// Returns the paths of the dynamic loader and shared libraries of `program`, as listed by the loader. They
/// must be mounted if vagga itself is dynamically linked, as it is after `cargo build`.
fn shared_libraries(program: &Path) -> Vec<PathBuf> {
    let Some(loader) = dynamic_loader(program) else {
        return Vec::new();
    };
    let listed = Command::new(&loader).arg("--list").arg(program).output();
    let text = listed
        .map(|o| String::from_utf8_lossy(&o.stdout).into_owned())
        .unwrap_or_default();
    let mut paths = vec![loader];
    for path in text
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
        .map(PathBuf::from)
    {
        if !paths.contains(&path) {
            paths.push(path);
        }
    }
    paths
}

/// Returns the dynamic loader of `program`, or `None` if it is not a dynamically linked executable.
fn dynamic_loader(program: &Path) -> Option<PathBuf> {
    let bytes = fs::read(program).ok()?;
    let name = interpreter::elf_loader(&bytes)??;
    Some(PathBuf::from(OsStr::from_bytes(name))).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_loader_only_from_executables() {
        let current_exe = Path::new("/proc/self/exe");
        if let Some(loader) = dynamic_loader(current_exe) {
            assert!(loader.is_file(), "{loader:?}");
            assert!(shared_libraries(current_exe).contains(&loader));
        }
        assert_eq!(dynamic_loader(Path::new("/etc/passwd")), None);
    }
}
