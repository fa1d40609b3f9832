//! Plans a `!CapsuleCommand`, which runs outside of any container. Its root file system contains only vagga,
//! busybox and the project. The command can modify the project and then build and run containers with `vagga
//! _capsule`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::container::plan::Owner;
use crate::container::{Base, Op, Plan, Source};
use crate::sys::interpreter;
use crate::vagga::config::command::{CapsuleInfo, Pid1Mode};
use crate::vagga::failure::Failure;
use crate::vagga::fetch;
use crate::vagga::ids::{self, Ids};
use crate::vagga::storage::Storage;

use super::build_shell;
use super::environ::{self, Configured};
use super::spec::{Context, ProcessSpec};
use crate::vagga::program::Program;
use crate::vagga::run::watch::group::GRACE;

/// The value of `PATH` in the capsule.
const PATH: &str = "/vagga/bin:/bin";
/// Path of the cache directory inside the capsule.
pub const CACHE: &str = "/vagga/cache";
/// Path of the host's CA bundle inside the capsule.
const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";

impl Context<'_> {
    /// Builds the process spec of a capsule command. Fails with exit code 121 if the host has no static
    /// busybox.
    pub fn capsule(
        &self,
        info: &CapsuleInfo,
        arguments: &[String],
        fixed: &[(String, String)],
    ) -> Result<ProcessSpec, Failure> {
        let mut fixed = fixed.to_vec();
        fixed.push(("VAGGA_SETTINGS".into(), self.nested_settings()));
        let path = BTreeMap::from([("PATH".to_string(), PATH.to_string())]);
        let none = BTreeMap::new();
        let listen = info
            .common
            .pass_tcp_socket
            .as_deref()
            .map(crate::vagga::run::make::socket::listen);
        Ok(ProcessSpec {
            program: Program::new(&info.run, &[], arguments),
            work_dir: self.work_dir(info.work_dir.as_deref()),
            environ: environ::layers(
                self.caller,
                &self.project.settings,
                self.globals,
                Configured {
                    image: &path,
                    file: None,
                    container: &none,
                    command: &info.environ,
                    fixed: &fixed,
                },
            ),
            plan: Plan {
                base: Base::Tmpfs,
                ops: self.capsule_root()?,
            },
            project: None,
            chores: Vec::new(),
            ids: Ids {
                uid: 0,
                external: None,
                gid: 0,
                groups: Vec::new(),
            },
            maps: ids::maps_for(&info.uids, &info.gids)?,
            socket: listen.transpose()?,
            isolate: self.globals.isolate_network || info.common.isolate_network,
            probe: None,
            pid1: Pid1Mode::wait,
            grace: GRACE,
            fixed_mounts: true,
            enclosure: None,
            mounted: Vec::new(),
            transient: None,
            fillings: Vec::new(),
            _held: None,
        })
    }

    /// Returns the settings for the nested vagga in the capsule, as JSON.
    fn nested_settings(&self) -> String {
        let s = &self.project.settings;
        let mut settings = serde_json::json!({
            "version_check": s.version_check,
            "proxy_env_vars": s.proxy_env_vars,
            "build_lock_wait": s.build_lock_wait,
            "environ": s.environ,
            "index_all_images": s.index_all_images,
            "run_symlinks_as_commands": s.run_symlinks_as_commands,
            "cache_dir": CACHE,
        });
        let optional = [
            ("ubuntu_mirror", s.ubuntu_mirror.clone()),
            ("alpine_mirror", s.alpine_mirror.clone()),
            ("debian_mirror", s.debian_mirror.clone()),
            (
                "storage_dir",
                s.storage_dir.as_ref().map(|d| d.to_string_lossy().into_owned()),
            ),
        ];
        for (name, value) in optional {
            if let (Some(map), Some(value)) = (settings.as_object_mut(), value) {
                map.insert(name.into(), value.into());
            }
        }
        settings.to_string()
    }

    /// Returns the operations that build the capsule's root: the root of `_build_shell` plus the files that
    /// vagga needs to run.
    fn capsule_root(&self) -> Result<Vec<Op>, Failure> {
        let busybox = build_shell::busybox()?;
        let settings = &self.project.settings;
        // Use a private cache, because other projects trust the contents of a shared cache.
        let storage = Storage {
            cache: self.storage.base.join(".cache"),
            ..self.storage.clone()
        };
        storage.create_dir(&storage.cache)?;
        let guard = nix::unistd::geteuid().is_root();
        let mut ops = build_shell::operations(self.project, &storage, &busybox, guard);
        ops.push(dir("/tmp".as_ref(), 0o1777));
        ops.extend(applets(&busybox)?);
        // The project's symlinks point to its storage directory by host path, so mount it at the same path.
        if settings.storage_dir.is_some() {
            let own = &storage.base;
            let parents: Vec<&Path> = own.ancestors().filter(|p| p.parent().is_some()).collect();
            ops.extend(parents.into_iter().rev().map(|path| dir(path, 0o755)));
            ops.push(Op::writable(own, own));
        }
        ops.extend(fetch::ca_bundle().map(|bundle| file(bundle, CERTIFICATES.into())));
        let vagga = std::env::current_exe().unwrap_or_default();
        ops.extend(libraries(&vagga).into_iter().map(|path| file(path.clone(), path)));
        Ok(ops)
    }
}

fn dir(path: &Path, mode: u32) -> Op {
    Op::Dir {
        path: path.into(),
        mode,
        owner: Owner::default(),
    }
}

/// Returns an operation that bind-mounts a host file read-only.
fn file(from: PathBuf, target: PathBuf) -> Op {
    Op::Bind {
        source: Source::Host(from),
        target,
        write: false,
    }
}

/// Returns operations that create a symlink in `/bin` for each busybox applet.
fn applets(busybox: &Path) -> Result<Vec<Op>, Failure> {
    let list = Command::new(busybox).arg("--list").output().map_err(|e| {
        Failure::new(format!(
            "cannot run {busybox:?} --list: {e}; reinstall the static busybox on the host"
        ))
    })?;
    let plain = |name: &&str| !["busybox", "", ".", ".."].contains(name) && !name.contains('/');
    let names = String::from_utf8_lossy(&list.stdout).into_owned();
    let link = |name| Op::Symlink {
        path: Path::new("/bin").join(name),
        to: "busybox".into(),
    };
    Ok(names.lines().filter(plain).map(link).collect())
}

/// Returns the loader and shared libraries of `program`, as listed by the loader. This matters for a
/// dynamically linked vagga, such as one from `cargo build`.
fn libraries(program: &Path) -> Vec<PathBuf> {
    let Some(loader) = loader_of(program) else {
        return Vec::new();
    };
    let listed = Command::new(&loader).arg("--list").arg(program).output();
    let text = listed
        .map(|o| String::from_utf8_lossy(&o.stdout).into_owned())
        .unwrap_or_default();
    let mut found = vec![loader];
    for path in text
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
        .map(PathBuf::from)
    {
        if !found.contains(&path) {
            found.push(path);
        }
    }
    found
}

/// Returns the dynamic loader of `program`, or `None` if it is not a dynamically linked executable.
fn loader_of(program: &Path) -> Option<PathBuf> {
    let bytes = fs::read(program).ok()?;
    let name = interpreter::loader(&bytes)??;
    Some(PathBuf::from(OsStr::from_bytes(name))).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaders_are_read_from_programs_only() {
        let own = Path::new("/proc/self/exe");
        if let Some(loader) = loader_of(own) {
            assert!(loader.is_file(), "{loader:?}");
            assert!(libraries(own).contains(&loader));
        }
        assert_eq!(loader_of(Path::new("/etc/passwd")), None);
    }
}
