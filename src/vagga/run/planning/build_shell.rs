//! Implements `vagga build_shell`, which runs a shell that does not use any container image. The shell's
//! root file system contains only the project, vagga's directories and the host's static busybox.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation, MountPlan, RootfsBaseFilesystem, dev};
use common::service::{CommonCommandOptions, Pid1Mode};
use sys::interpreter;
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, CommandUidAndGids};
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;
use vagga_project::container::host_integration;
use vagga_project::container::program::ProgramInvocation;
use vagga_project::storage::ProjectStorage;
use vagga_project::storage::masking::MaskedProjectDirs;

use super::environ::{self, ConfiguredEnvVars};
use super::spec::{VaggaProcessSpec, check_external_volumes};
use super::volumes::PROJECT_MOUNT_POINT;
use crate::supervision::background::PrerequisiteServices;
use crate::supervision::group::DEFAULT_GRACE_PERIOD;
use crate::supervision::single;

/// The value of the `PATH` environment variable in `vagga build_shell`.
const SHELL_PATH: &str = "/vagga/bin:/bin";
/// Path of the busybox binary inside the root file system of `vagga build_shell`.
const BUSYBOX_PATH: &str = "/bin/busybox";
/// Directories to create in the root file system. Parents are listed before their children.
const ROOT_DIRECTORIES: [&str; 14] = [
    "/bin",
    "/dev",
    "/etc",
    "/proc",
    "/root",
    "/run",
    "/sys",
    "/volumes",
    "/work",
    "/vagga",
    "/vagga/bin",
    "/vagga/base",
    "/vagga/storage",
    "/vagga/cache",
];

/// Runs the build shell and returns its exit code.
///
/// Fails with exit code 121 if the host has no static busybox.
pub fn run(project: &VaggaProject, globals: &VaggaGlobalOptions) -> Result<u8, VaggaError> {
    let storage = ProjectStorage::open(project)?;
    check_external_volumes(project)?;
    for dir in [&storage.base, &storage.cache] {
        storage.create_dir(dir)?;
    }
    let busybox = host_busybox()?;
    single::run(
        shell_process_spec(project, globals, &storage, &busybox)?,
        &CommonCommandOptions::default(),
        &PrerequisiteServices::default(),
        || None,
    )
}

fn shell_process_spec(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    storage: &ProjectStorage,
    busybox: &Path,
) -> Result<VaggaProcessSpec, VaggaError> {
    let caller_env: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let empty = Default::default();
    let mut environ = environ::combine_layers(
        &caller_env,
        &project.settings,
        globals,
        ConfiguredEnvVars {
            image: &empty,
            file: None,
            container: &empty,
            command: &empty,
            fixed: &[],
        },
    );
    environ.defaults.insert("PATH".into(), SHELL_PATH.into());
    let is_host_root = nix::unistd::geteuid().is_root();
    let storage_mount = project.settings.storage_dir.as_ref();
    let storage_mount = storage_mount.map(|all| MountOperation::writable(all, "/vagga/storage"));
    let install = format!("{BUSYBOX_PATH} --install -s /bin; exec /bin/sh");
    Ok(VaggaProcessSpec {
        program: ProgramInvocation {
            script_index: None,
            argv: [BUSYBOX_PATH, "sh", "-c", &install].map(OsString::from).to_vec(),
            search: false,
        },
        work_dir: Path::new(PROJECT_MOUNT_POINT).join(&project.work_dir),
        environ,
        plan: MountPlan {
            base: RootfsBaseFilesystem::Tmpfs,
            ops: root_operations(project, storage, busybox, is_host_root)
                .into_iter()
                .chain(storage_mount)
                .collect(),
        },
        project: None,
        setup_tasks: Vec::new(),
        ids: CommandUidAndGids::default(),
        creates_work_dir: false,
        interactive: None,
        maps: ids::maximal_maps()?,
        socket: None,
        isolate_network: globals.isolate_network,
        probe: None,
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        pid1: Pid1Mode::wait,
        grace: DEFAULT_GRACE_PERIOD,
        service: Default::default(),
        forbid_mounts: is_host_root,
        user_namespace: None,
        mount_fds: Vec::new(),
        transient: None,
        pending_volumes: Vec::new(),
        _image_locks: Vec::new(),
    })
}

/// Returns the mount operations that build the root file system of `vagga build_shell`. A `!CapsuleCommand`
/// uses the same root file system.
pub(super) fn root_operations(
    project: &VaggaProject,
    storage: &ProjectStorage,
    busybox: &Path,
    is_host_root: bool,
) -> Vec<MountOperation> {
    let dir = |path: &Path| MountOperation::Dir {
        path: path.into(),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    };
    let mut ops: Vec<MountOperation> = ROOT_DIRECTORIES.iter().map(|path| dir(Path::new(path))).collect();
    ops.extend(dev::minimal());
    ops.extend([
        MountOperation::Tmpfs {
            target: "/run".into(),
            size: None,
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        },
        MountOperation::Proc {
            target: "/proc".into(),
            guard: is_host_root,
        },
        MountOperation::read_only("/sys", "/sys"),
        MountOperation::writable(&project.root, PROJECT_MOUNT_POINT),
        MountOperation::writable(&storage.base, "/vagga/base"),
        MountOperation::writable(&storage.cache, "/vagga/cache"),
    ]);
    let nested = MaskedProjectDirs::for_project(project, storage).with_nested_vagga();
    ops.extend(nested.mount_ops(&project.root, Path::new(PROJECT_MOUNT_POINT), true));
    let file = |from: &Path, to: &str| MountOperation::Bind {
        source: BindMountSource::Host(from.into()),
        target: to.into(),
        write: false,
    };
    ops.push(file(busybox, BUSYBOX_PATH));
    for path in ["/etc/hosts", "/etc/resolv.conf"] {
        if Path::new(path).exists() {
            ops.push(file(Path::new(path), path));
        }
    }
    host_integration::add_certificates(&mut ops);
    let binary = std::env::current_exe().unwrap_or_default();
    if let Some(parent) = binary.parent() {
        ops.push(MountOperation::read_only(parent, "/vagga/bin"));
    }
    for (name, path) in &project.settings.external_volumes {
        let target = Path::new("/volumes").join(name);
        let ancestors = name.ancestors().filter(|a| !a.as_os_str().is_empty());
        let mut parents: Vec<PathBuf> = ancestors.map(|a| Path::new("/volumes").join(a)).collect();
        parents.reverse();
        ops.extend(parents.iter().map(|p| dir(p)));
        ops.push(MountOperation::writable(path, target));
    }
    ops
}

/// Returns the path of the host's static busybox. Fails with exit code 121 if there is none.
pub(super) fn host_busybox() -> Result<PathBuf, VaggaError> {
    find_busybox(&std::env::var_os("PATH").unwrap_or_default()).ok_or_else(|| {
        VaggaError::new("cannot find a statically linked busybox on this host")
            .with_hint("install the Debian package busybox-static, or put a static busybox in your PATH")
    })
}

/// Returns the first statically linked busybox in the search path `path`.
fn find_busybox(path: &std::ffi::OsStr) -> Option<PathBuf> {
    sys::host_program::find_all_in("busybox", path).find(|file| is_static(file))
}

/// Returns whether `path` is an executable 64-bit ELF file in native byte order that needs no dynamic loader.
fn is_static(path: &Path) -> bool {
    let executable = path
        .metadata()
        .is_ok_and(|m| m.is_file() && m.mode() & 0o111 != 0);
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(interpreter::HEAD_BYTES).read_to_end(&mut head));
    let order = if cfg!(target_endian = "little") { 1 } else { 2 };
    let is_native = head.get(4..6) == Some(&[2, order][..]);
    executable && read.is_ok() && is_native && interpreter::elf_loader(&head) == Some(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_files_that_are_not_static_executables() {
        assert!(!is_static(Path::new("/nonexistent")));
        assert!(!is_static(Path::new("/etc/passwd")));
        assert!(!is_static(Path::new("/bin/sh")), "of a usual system");
    }

    #[test]
    fn root_directories_list_parents_first() {
        let mut seen: Vec<&Path> = vec![Path::new("/")];
        for dir in ROOT_DIRECTORIES {
            assert!(seen.contains(&Path::new(dir).parent().unwrap()), "{dir}");
            seen.push(Path::new(dir));
        }
    }
}
