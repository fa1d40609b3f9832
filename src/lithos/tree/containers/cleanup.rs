//! Removes the state directories, scratch directories and cgroups of containers. This happens after a container exits, and for all
//! leftovers of dead containers when `lithos_tree` starts.
//!
//! This module never follows symlinks and never removes resources of a running container.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::daemon::worker::ForkedWorkerProcess;
use sys::at;
use sys::cgroup::CgroupManager;
use sys::fs::force_remove_at;
use sys::path::ConfinedRootDir;
use sys::proc::{is_alive, parent_of, running_name};
use sys::time::MonotonicTime;

use crate::knot::setup::{layer, scratch};
use crate::tree::HELPER_PROCESS_NAME;
use crate::tree::takeover::adoption::command_pid;

/// The time allowed for a cgroup to become empty after its container exits.
const CGROUP_EMPTY_TIMEOUT: Duration = Duration::from_millis(100);

/// Removes the state directories and cgroups that exited containers leave behind.
#[derive(Debug)]
pub struct ContainerCleaner {
    /// The parent directory of the containers' state directories.
    pub state: PathBuf,
    /// The `scratch-dir` of the master file.
    pub scratch: PathBuf,
    /// The supervisor's cgroup hierarchy, or `None` if cgroups are disabled.
    pub cgroups: Option<CgroupManager>,
    /// The time allowed for removing a state directory in this process. A helper process removes whatever
    /// remains. `None` means no limit.
    pub removal_time_limit: Option<Duration>,
    /// The helper processes that are still removing directories.
    pub removers: Vec<ForkedWorkerProcess>,
}

impl ContainerCleaner {
    /// Removes a container's state directory and, if `permanently` is set, its cgroup. The error is a log
    /// message.
    pub fn clean(&mut self, name: &str, permanently: bool) -> Result<(), String> {
        let state = self.remove_state(name).map_err(|e| {
            format!(
                "cannot remove the state directory of {name}: {e}; the container has exited, but its \
                 temporary files remain under state-dir"
            )
        });
        let group = if permanently {
            self.remove_cgroup_when_empty(name).map_err(|e| {
                format!(
                    "cannot remove the cgroup of {name}: {e}; check its cgroup.procs file for \
                     processes that are still running"
                )
            })
        } else {
            Ok(())
        };
        state.and(group).and(self.remove_unused_scratch(&[]))
    }

    /// Starts a helper process that removes the scratch directories of exited containers, and `layers`. On a disk,
    /// even deleting a single file can take seconds.
    pub fn remove_unused_scratch(&mut self, layers: &[PathBuf]) -> Result<(), String> {
        if !self.scratch.exists() {
            return Ok(());
        }
        let remover = ForkedWorkerProcess::start(HELPER_PROCESS_NAME, |output| {
            let discarded = layers.iter().try_for_each(|dir| {
                layer::discard(&self.scratch, dir).map_err(|e| {
                    format!(
                        "cannot remove {}: {e}; no instance needs that directory",
                        dir.display()
                    )
                })
            });
            let removed = scratch::remove_unused(&self.scratch);
            discarded
                .and(removed)
                .or_else(|reason| output.write_all(reason.as_bytes()))
        });
        self.removers.push(remover.map_err(|e| format!("cannot start a process to clean scratch-dir: {e}; lithos tries again when the next container exits"))?);
        Ok(())
    }

    fn remove_state(&mut self, name: &str) -> io::Result<()> {
        let Some((sandbox, instance)) = name.split_once('/') else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let top = match open_directory(&self.state, sandbox) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let until = self
            .removal_time_limit
            .and_then(|removal_time_limit| Instant::now().checked_add(removal_time_limit));
        match force_remove_at(top.as_fd(), OsStr::new(instance), until) {
            Err(e) if e.kind() == io::ErrorKind::TimedOut => {
                self.remove_in_background(top, sandbox, instance)?
            }
            done => done?,
        }
        // Remove the sandbox's directory if it is now empty. This fails harmlessly while the sandbox has
        // other instances.
        let _ = std::fs::remove_dir(self.state.join(sandbox));
        Ok(())
    }

    /// Renames a state directory and removes it in a helper process, because deleting hundreds of thousands
    /// of files would block the supervisor.
    ///
    /// The new name matches no container. If the removal is interrupted, the next `lithos_tree` deletes the
    /// directory as an orphan.
    fn remove_in_background(&mut self, top: OwnedFd, sandbox: &str, instance: &str) -> io::Result<()> {
        let name = OsString::from(format!("{instance}~{}", MonotonicTime::now().as_millis()));
        at::rename(top.as_fd(), OsStr::new(instance), top.as_fd(), &name)?;
        drop(top);
        let (state, sandbox) = (self.state.clone(), sandbox.to_string());
        self.removers
            .push(ForkedWorkerProcess::start(HELPER_PROCESS_NAME, |_| {
                force_remove_at(open_directory(&state, &sandbox)?.as_fd(), &name, None)?;
                let _ = std::fs::remove_dir(state.join(&sandbox));
                Ok(())
            })?);
        Ok(())
    }

    /// Handles the exit of the child process `pid` and returns its result. Returns `None` if that process is not one
    /// of the helper processes that remove directories.
    pub fn handle_remover_exit(&mut self, pid: i32) -> Option<Result<(), String>> {
        let index = self.removers.iter().position(|remover| remover.pid() == pid)?;
        let mut remover = self.removers.swap_remove(index);
        remover.read_output();
        Some(match remover.received.as_slice() {
            [] => Ok(()),
            reason => Err(String::from_utf8_lossy(reason).into()),
        })
    }

    /// Removes the cgroup of a container whose processes were all killed at once, so that the cgroup is not
    /// reused. A cgroup that still contains processes is not removed.
    ///
    /// The container may have been killed through the `cgroup.kill` file. On some kernels, any process that
    /// is later cloned into such a cgroup is killed immediately.
    pub fn discard_cgroup(&self, name: &str) {
        let _ = self.remove_cgroup(name);
    }

    /// Removes a container's cgroup, waiting briefly for it to become empty.
    ///
    /// If `lithos_knot` was killed during setup, it may not have reported the container's init process to the
    /// supervisor. That process may still be in the cgroup while it exits.
    fn remove_cgroup_when_empty(&self, name: &str) -> io::Result<()> {
        let removed = self.remove_cgroup(name);
        if !matches!(&removed, Err(e) if e.kind() == io::ErrorKind::ResourceBusy) {
            return removed;
        }
        let scope = self.cgroups.as_ref().and_then(|groups| groups.open(name).ok()?);
        if let Some(scope) = scope {
            scope.wait_empty(Some(Instant::now() + CGROUP_EMPTY_TIMEOUT))?;
        }
        self.remove_cgroup(name)
    }

    /// Returns the number of OOM kills in a container's cgroup, or 0 if the counter cannot be read.
    pub fn oom_kills(&self, name: &str) -> u64 {
        let scope = self.cgroups.as_ref().and_then(|groups| groups.open(name).ok()?);
        let counter = scope.and_then(|scope| scope.oom_counter());
        counter.map_or(0, |counter| counter.read())
    }

    fn remove_cgroup(&self, name: &str) -> io::Result<()> {
        let Some(groups) = &self.cgroups else {
            return Ok(());
        };
        match groups.open(name)? {
            Some(scope) => scope.remove(),
            None => Ok(()),
        }
    }

    /// Resumes a container's processes if its cgroup is frozen.
    pub fn thaw(&self, name: &str) {
        self.cgroups.iter().for_each(|groups| groups.thaw(name));
    }

    /// Returns the PID of another `lithos_tree` that uses the same cgroup as this one but a different runtime
    /// directory. If there is one, an empty cgroup is not necessarily a leftover: it may belong to a
    /// container that the other supervisor is starting.
    fn other_tree(&self) -> Option<i32> {
        let own_pid = std::process::id() as i32;
        let members = self.cgroups.as_ref()?.supervisor_pids().into_iter();
        let mut others = members.filter(|pid| *pid > 0 && *pid != own_pid);
        // A helper that was just forked still has the supervisor's name.
        others.find(|pid| {
            running_name(*pid).as_deref() == Some("lithos_tree")
                && parent_of(*pid).is_some_and(|parent| parent != own_pid as u32)
        })
    }

    /// Returns the names of the state directories that belong neither to a container in `alive` nor to a
    /// running command.
    pub fn orphaned_state_dirs(&self, alive: &BTreeSet<String>) -> Vec<String> {
        let mut names = self.state_names();
        names.retain(|name| !alive.contains(name) && !is_running_command(name));
        names
    }

    /// Removes the state directories and cgroups that belong neither to a container in `alive` nor to a
    /// running command. Returns messages for the log.
    pub fn remove_orphans(&mut self, alive: &BTreeSet<String>) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.remove_unused_scratch(&[]).err());
        let is_in_use = |name: &str| alive.contains(name) || is_running_command(name);
        for name in self.orphaned_state_dirs(alive) {
            match self.remove_state(&name) {
                Ok(()) => warnings.push(format!(
                    "removed the state directory of {name}, which is not running; no action is needed"
                )),
                Err(e) => warnings.push(format!(
                    "cannot remove the state directory of {name}: {e}; the container is not running, \
                     so you can delete the directory by hand: {:?}",
                    self.state.join(&name)
                )),
            }
        }
        if let Some(pid) = self.other_tree() {
            warnings.push(format!(
                "another lithos_tree (pid {pid}) uses the same cgroup, so unused cgroups are not removed; \
                 give each supervisor its own cgroup-name, or containers with the same name will share limits \
                 and be killed together"
            ));
            return warnings;
        }
        let scopes = self.cgroups.as_ref().and_then(|groups| groups.scopes().ok());
        let (scopes, others) = scopes.unwrap_or_default();
        for name in scopes.iter().filter(|name| !is_in_use(name)) {
            if let Err(e) = self.remove_cgroup(name) {
                warnings.push(format!(
                    "cannot remove the cgroup of {name}: {e}; check its cgroup.procs file for \
                     processes that are still running"
                ));
            }
        }
        warnings.extend(others.iter().map(|name| {
            format!("ignoring cgroup {name}, which was not created by lithos; no action is needed")
        }));
        warnings
    }

    /// Removes the cgroups and state directories of one-off commands whose `lithos_cmd` process has died,
    /// unless the command still has running processes. Returns the names of the removed commands.
    pub fn remove_orphaned_commands(&mut self) -> BTreeSet<String> {
        let scopes = self.cgroups.as_ref().and_then(|groups| groups.scopes().ok());
        let scopes = scopes.unwrap_or_default().0.into_iter();
        let all = self.state_names().into_iter().chain(scopes);
        let is_orphaned = |name: &String| command_pid(name).is_some_and(|pid| !is_alive(pid));
        let orphaned: BTreeSet<String> = all.filter(is_orphaned).collect();
        let try_remove = |name: &String| {
            self.remove_cgroup(name)
                .and_then(|()| self.remove_state(name))
                .is_ok()
        };
        orphaned.into_iter().filter(try_remove).collect()
    }

    fn state_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for sandbox in list_directory(&self.state, OsStr::new(".")) {
            let instances = list_directory(&self.state, OsStr::new(&sandbox)).into_iter();
            names.extend(instances.map(|instance| format!("{sandbox}/{instance}")));
        }
        names
    }
}

fn open_directory(base: &Path, name: &str) -> io::Result<std::os::fd::OwnedFd> {
    at::open_dir(ConfinedRootDir::open(base)?.as_fd(), OsStr::new(name))
}

fn list_directory(base: &Path, name: &OsStr) -> Vec<String> {
    let entries = ConfinedRootDir::open(base)
        .and_then(|root| at::open_dir(root.as_fd(), name))
        .and_then(|dir| at::list(dir.as_fd()));
    let entries = entries.unwrap_or_default().into_iter();
    entries
        .filter_map(|entry| entry.name.into_string().ok())
        .collect()
}

/// Returns whether `name` has the form `SANDBOX/cmd.COMMAND.PID` and that PID is alive.
fn is_running_command(name: &str) -> bool {
    command_pid(name).is_some_and(is_alive)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn removes_only_orphaned_state_directories() {
        let t = sys::testing::TestTempDir::new();
        let state = t.0.join("state");
        let mine = format!("cmd.sh.{}", std::process::id());
        for dir in [
            "app/web.0",
            "app/web.1/deep",
            "app/cmd.sh.999999999",
            "old/x.0",
            &format!("app/{mine}"),
        ] {
            std::fs::create_dir_all(state.join(dir)).unwrap();
        }
        std::fs::write(t.0.join("victim"), "kept").unwrap();
        symlink("/nowhere", state.join("app/web.1/hosts")).unwrap();
        symlink(t.0.join("victim"), state.join("app/web.1/deep/x")).unwrap();
        let mut cleaner = ContainerCleaner {
            scratch: PathBuf::new(),
            state: state.clone(),
            cgroups: None,
            removal_time_limit: None,
            removers: Vec::new(),
        };
        let warnings = cleaner.remove_orphans(&["app/web.0".to_string()].into());
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        let mut left = list_directory(&state, OsStr::new("app"));
        left.sort();
        assert_eq!(left, [mine, "web.0".to_string()]);
        assert!(!state.join("old").exists() && t.0.join("victim").exists());
        cleaner.clean("app/web.0", true).unwrap();
        cleaner.clean("nix/web.0", true).unwrap();
        // `app/cmd.0` is a daemon named `cmd`, not a command.
        for dir in ["app/cmd.0", "app/cmd.sh.999999999/deep"] {
            std::fs::create_dir_all(state.join(dir)).unwrap();
        }
        assert_eq!(
            cleaner.remove_orphaned_commands(),
            ["app/cmd.sh.999999999".to_string()].into()
        );
        assert!(!state.join("app/web.0").exists() && state.join("app/cmd.0").exists());
    }

    #[test]
    fn removes_large_state_directory_in_background() {
        let t = sys::testing::TestTempDir::new();
        let dir = t.0.join("app/web.0/deep");
        std::fs::create_dir_all(&dir).unwrap();
        for n in 0..50 {
            std::fs::write(dir.join(n.to_string()), "").unwrap();
        }
        let mut cleaner = ContainerCleaner {
            scratch: PathBuf::new(),
            state: t.0.clone(),
            cgroups: None,
            removal_time_limit: Some(Duration::ZERO),
            removers: Vec::new(),
        };
        cleaner.clean("app/web.0", true).unwrap();
        assert!(!t.0.join("app/web.0").exists(), "its name is free at once");
        let remover = cleaner.removers.pop().expect("a process does the rest");
        while !remover.has_exited() {
            std::thread::yield_now();
        }
        assert!(!t.0.join("app").exists());
        remover.kill();
    }
}
