//! Implements `vagga _build_shell`, which runs a shell outside of any container. Its root file system
//! contains only the project, vagga's directories and the host's static busybox.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::container::plan::Owner;
use crate::container::{dev, Base, Op, Plan, Source};
use crate::sys::interpreter;
use crate::vagga::config::command::{Common, Pid1Mode};
use crate::vagga::config::Project;
use crate::vagga::failure::Failure;
use crate::vagga::ids::{self, Ids};
use crate::vagga::options::Globals;
use crate::vagga::run::watch::background::Behind;
use crate::vagga::run::watch::group::GRACE;
use crate::vagga::run::watch::single;
use crate::vagga::session;
use crate::vagga::storage::Storage;

use super::environ::{self, Configured};
use super::spec::{check_external_volumes, ProcessSpec};
use super::volumes::WORK;
use crate::vagga::program::Program;

/// The value of `PATH` in the build shell.
const PATH: &str = "/vagga/bin:/bin";
/// Path of the busybox binary inside the build shell.
const BUSYBOX: &str = "/bin/busybox";
/// Directories to create in the root file system. Parents are listed before their children.
const DIRECTORIES: [&str; 14] = [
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
pub fn run(project: &Project, globals: &Globals) -> Result<u8, Failure> {
    let storage = Storage::open(project)?;
    check_external_volumes(project)?;
    for dir in [&storage.base, &storage.cache] {
        storage.create_dir(dir)?;
    }
    let busybox = busybox()?;
    single::run(
        process(project, globals, &storage, &busybox)?,
        &Common::default(),
        &Behind::default(),
        || None,
    )
}

fn process(
    project: &Project,
    globals: &Globals,
    storage: &Storage,
    busybox: &Path,
) -> Result<ProcessSpec, Failure> {
    let caller: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let none = Default::default();
    let mut environ = environ::layers(
        &caller,
        &project.settings,
        globals,
        Configured {
            image: &none,
            file: None,
            container: &none,
            command: &none,
            fixed: &[],
        },
    );
    environ.below.insert("PATH".into(), PATH.into());
    let guard = nix::unistd::geteuid().is_root();
    let whole = project.settings.storage_dir.as_ref();
    let whole = whole.map(|all| Op::writable(all, "/vagga/storage"));
    let install = format!("{BUSYBOX} --install -s /bin; exec /bin/sh");
    Ok(ProcessSpec {
        program: Program {
            script: None,
            argv: [BUSYBOX, "sh", "-c", &install].map(OsString::from).to_vec(),
            search: false,
        },
        work_dir: Path::new(WORK).join(&project.work_dir),
        environ,
        plan: Plan {
            base: Base::Tmpfs,
            ops: operations(project, storage, busybox, guard)
                .into_iter()
                .chain(whole)
                .collect(),
        },
        project: None,
        chores: Vec::new(),
        ids: Ids {
            uid: 0,
            external: None,
            gid: 0,
            groups: Vec::new(),
        },
        maps: ids::maximal()?,
        socket: None,
        isolate: globals.isolate_network,
        probe: None,
        pid1: Pid1Mode::wait,
        grace: GRACE,
        fixed_mounts: guard,
        enclosure: None,
        mounted: Vec::new(),
        transient: None,
        fillings: Vec::new(),
        _held: None,
    })
}

/// Returns the operations that build the root file system of the build shell. Capsule commands use the same
/// root.
pub(super) fn operations(project: &Project, storage: &Storage, busybox: &Path, guard: bool) -> Vec<Op> {
    let dir = |path: &Path| Op::Dir {
        path: path.into(),
        mode: 0o755,
        owner: Owner::default(),
    };
    let mut ops: Vec<Op> = DIRECTORIES.iter().map(|path| dir(Path::new(path))).collect();
    ops.extend(dev::minimal());
    ops.extend([
        Op::Tmpfs {
            target: "/run".into(),
            size: None,
            mode: 0o755,
            owner: Owner::default(),
        },
        Op::Proc {
            target: "/proc".into(),
            guard,
        },
        Op::read_only("/sys", "/sys"),
        Op::writable(&project.root, WORK),
        Op::writable(&storage.base, "/vagga/base"),
        Op::writable(&storage.cache, "/vagga/cache"),
    ]);
    let file = |from: &Path, to: &str| Op::Bind {
        source: Source::Host(from.into()),
        target: to.into(),
        write: false,
    };
    ops.push(file(busybox, BUSYBOX));
    for path in ["/etc/hosts", "/etc/resolv.conf"] {
        if Path::new(path).exists() {
            ops.push(file(Path::new(path), path));
        }
    }
    session::add_certificates(&mut ops);
    let binary = std::env::current_exe().unwrap_or_default();
    if let Some(parent) = binary.parent() {
        ops.push(Op::read_only(parent, "/vagga/bin"));
    }
    for (name, path) in &project.settings.external_volumes {
        let target = Path::new("/volumes").join(name);
        let below = name.ancestors().filter(|a| !a.as_os_str().is_empty());
        let mut parents: Vec<PathBuf> = below.map(|a| Path::new("/volumes").join(a)).collect();
        parents.reverse();
        ops.extend(parents.iter().map(|p| dir(p)));
        ops.push(Op::writable(path, target));
    }
    ops
}

/// Returns the path of the host's static busybox. Fails with exit code 121 if there is none.
pub(super) fn busybox() -> Result<PathBuf, Failure> {
    find_busybox(&std::env::var_os("PATH").unwrap_or_default()).ok_or_else(|| {
        Failure::new("cannot find a statically linked busybox on this host")
            .with_hint("install the Debian package busybox-static, or put a static busybox in your PATH")
    })
}

/// Returns the first statically linked busybox in the search path `path`.
fn find_busybox(path: &std::ffi::OsStr) -> Option<PathBuf> {
    let dirs = std::env::split_paths(path).filter(|dir| dir.is_absolute());
    dirs.map(|dir| dir.join("busybox")).find(|file| is_static(file))
}

/// Returns whether `path` is an executable 64-bit ELF file in native byte order that needs no dynamic loader.
fn is_static(path: &Path) -> bool {
    let executable = path
        .metadata()
        .is_ok_and(|m| m.is_file() && m.mode() & 0o111 != 0);
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(interpreter::HEAD).read_to_end(&mut head));
    let order = if cfg!(target_endian = "little") { 1 } else { 2 };
    let is_native = head.get(4..6) == Some(&[2, order][..]);
    executable && read.is_ok() && is_native && interpreter::loader(&head) == Some(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_static_programs_will_do() {
        assert!(!is_static(Path::new("/nonexistent")));
        assert!(!is_static(Path::new("/etc/passwd")));
        assert!(!is_static(Path::new("/bin/sh")), "of a usual system");
    }

    #[test]
    fn parents_come_before_their_children() {
        let mut seen: Vec<&Path> = vec![Path::new("/")];
        for dir in DIRECTORIES {
            assert!(seen.contains(&Path::new(dir).parent().unwrap()), "{dir}");
            seen.push(Path::new(dir));
        }
    }
}
