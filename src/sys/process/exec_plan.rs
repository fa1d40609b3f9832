//! The fixed sequence of system calls that a new child makes before exec, described by plain data.
//!
//! The child shares the parent's memory (see `vfork.rs`). Everything that needs the allocator is therefore
//! prepared in the parent. Any other work in a child process requires [`super::fork()`].

use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, Ordering};

use super::dispositions::reset_handlers_and;
use super::vfork::{vfork, vfork_into_namespaces};
use super::{ChildProcess, ChildWaitOptions, PreparedExecveArgs, wait};
use super::{
    check_errno, close_range, descriptor_limit, exit_now, open_descriptors, set_ids, set_process_group,
};
use crate::descriptors::dup_at_least;
use crate::namespace::UserNamespaceIdMap;

/// The first descriptor number after stdin, stdout and stderr.
const FIRST_NON_STANDARD_FD: i32 = 3;

/// A program to start, and the state in which it starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExecPlan<'a> {
    /// Paths of the executable. The next one is tried after an error for which [`continues_path_search`]
    /// returns `true`.
    pub paths: &'a [PathBuf],
    /// Arguments, including the program name.
    pub argv: &'a [OsString],
    /// The complete environment.
    pub env: &'a [(OsString, OsString)],
    /// Whether the child leads a new process group.
    pub new_process_group: bool,
    /// A terminal whose foreground the child's process group takes, if it can.
    pub foreground_terminal: Option<BorrowedFd<'a>>,
    /// Descriptors to pass, each paired with its number in the child. Sources and targets may overlap. All
    /// other descriptors from 3 up are closed.
    pub descriptors: &'a [(BorrowedFd<'a>, i32)],
    /// Mask of ignored signals to reset to their default action. Bit n-1 is signal n.
    pub signals_to_reset: u64,
    /// The user, group and supplementary groups, as for [`set_ids`].
    pub ids: Option<(u32, u32, Option<&'a [u32]>)>,
    /// Whether the child receives `SIGKILL` when this process exits. Both must be in the same PID namespace.
    pub dies_with_parent: bool,
}

/// The step of an [`ExecPlan`] that failed. No child is left behind.
#[derive(Debug)]
pub enum ExecPlanError {
    /// The child or its namespaces could not be created.
    Clone(io::Error),
    Descriptors(io::Error),
    Signals(io::Error),
    Ids(io::Error),
    ParentDeathSignal(io::Error),
    /// The error for each path that was tried, in order.
    Exec(Vec<io::Error>),
}

impl From<ExecPlanError> for io::Error {
    fn from(error: ExecPlanError) -> io::Error {
        match error {
            ExecPlanError::Clone(e)
            | ExecPlanError::Descriptors(e)
            | ExecPlanError::Signals(e)
            | ExecPlanError::Ids(e)
            | ExecPlanError::ParentDeathSignal(e) => e,
            ExecPlanError::Exec(mut errors) => errors.pop().unwrap_or(io::ErrorKind::NotFound.into()),
        }
    }
}

/// Returns `true` if a `PATH` search tries the next directory after this error of execve(2).
pub fn continues_path_search(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOENT | libc::ENOTDIR | libc::EACCES)
    )
}

impl ExecPlan<'_> {
    /// Starts the program with an empty signal mask. Returns once the child has called exec or was killed.
    pub fn start(&self) -> Result<ChildProcess, ExecPlanError> {
        let prepared = PreparedExecPlan::new(self)?;
        prepared.outcome(vfork(&prepared))
    }

    /// Starts the program in new user and mount namespaces with the ID maps `uid` and `gid`. Makes this
    /// process non-dumpable, so that the program cannot inspect it.
    pub fn start_in_namespaces(
        &self,
        uid: &UserNamespaceIdMap,
        gid: &UserNamespaceIdMap,
    ) -> Result<ChildProcess, ExecPlanError> {
        let prepared = PreparedExecPlan::new(self)?;
        prepared.outcome(vfork_into_namespaces(&prepared, uid, gid))
    }
}

/// An [`ExecPlan`] with all the memory that the child needs. The atomics are the only fields that the child
/// writes. Each `errno` field stays zero unless its step fails.
pub(super) struct PreparedExecPlan<'a> {
    plan: &'a ExecPlan<'a>,
    arguments: PreparedExecveArgs,
    /// Each path, with the errno of its execve(2).
    paths: Vec<(CString, AtomicI32)>,
    /// The numbers of the child's temporary copies of `plan.descriptors`.
    descriptor_copies: Vec<AtomicI32>,
    /// The descriptors to close one by one, if close_range(2) is not available (before Linux 5.9).
    open_descriptors: Option<Vec<i32>>,
    parent_pid: i32,
    descriptors_errno: AtomicI32,
    signals_errno: AtomicI32,
    ids_errno: AtomicI32,
    parent_death_errno: AtomicI32,
}

impl<'a> PreparedExecPlan<'a> {
    fn new(plan: &'a ExecPlan<'a>) -> Result<Self, ExecPlanError> {
        if plan.paths.is_empty() {
            return Err(ExecPlanError::Exec(Vec::new()));
        }
        let invalid = |e| ExecPlanError::Exec(vec![e]);
        let prepare_path =
            |path: &PathBuf| Ok((CString::new(path.as_os_str().as_bytes())?, AtomicI32::new(0)));
        // No descriptor has this number, so the call only tests whether the kernel supports it.
        let needs_list = close_range(i32::MAX, i32::MAX).is_err();
        let list = || open_descriptors().unwrap_or_else(|_| (0..descriptor_limit()).collect());
        Ok(PreparedExecPlan {
            plan,
            arguments: PreparedExecveArgs::new(plan.argv, plan.env).map_err(invalid)?,
            paths: plan
                .paths
                .iter()
                .map(prepare_path)
                .collect::<io::Result<_>>()
                .map_err(invalid)?,
            descriptor_copies: plan.descriptors.iter().map(|_| AtomicI32::new(-1)).collect(),
            open_descriptors: needs_list.then(list),
            parent_pid: std::process::id() as i32,
            descriptors_errno: AtomicI32::new(0),
            signals_errno: AtomicI32::new(0),
            ids_errno: AtomicI32::new(0),
            parent_death_errno: AtomicI32::new(0),
        })
    }

    /// Returns the child, or reaps it and returns the error that it recorded.
    fn outcome(&self, child: io::Result<ChildProcess>) -> Result<ChildProcess, ExecPlanError> {
        let child = child.map_err(ExecPlanError::Clone)?;
        let Some(error) = self.recorded_error() else {
            return Ok(child);
        };
        let _ = wait(Some(child.pid), ChildWaitOptions::default());
        Err(error)
    }

    fn recorded_error(&self) -> Option<ExecPlanError> {
        let load = |errno: &AtomicI32| match errno.load(Ordering::Acquire) {
            0 => None,
            errno => Some(io::Error::from_raw_os_error(errno)),
        };
        let exec_errors: Vec<_> = self.paths.iter().map_while(|(_, errno)| load(errno)).collect();
        if let Some(last) = exec_errors.last() {
            let tried_another_path = continues_path_search(last) && exec_errors.len() < self.paths.len();
            return (!tried_another_path).then_some(ExecPlanError::Exec(exec_errors));
        }
        (load(&self.descriptors_errno).map(ExecPlanError::Descriptors))
            .or(load(&self.signals_errno).map(ExecPlanError::Signals))
            .or(load(&self.ids_errno).map(ExecPlanError::Ids))
            .or(load(&self.parent_death_errno).map(ExecPlanError::ParentDeathSignal))
    }

    /// Runs the plan in the child, which starts with all signals blocked. Returns only on failure.
    ///
    /// This function and everything that it calls must not allocate, free, lock, log or panic.
    pub(super) fn run(&self) {
        let record = |errno: &AtomicI32, error: &io::Error| {
            errno.store(error.raw_os_error().unwrap_or(libc::EINVAL), Ordering::Release)
        };
        let plan = self.plan;
        if plan.new_process_group {
            // This fails only for a session leader, and a new child is not one.
            let _ = set_process_group(0, 0);
        }
        if let Some(terminal) = plan.foreground_terminal {
            // SAFETY: integer arguments only. `SIGTTOU` is blocked, so the call does not stop this process.
            unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), libc::getpgrp()) };
        }
        if let Err(e) = self.arrange_descriptors() {
            return record(&self.descriptors_errno, &e);
        }
        // The parent's signal handlers must be gone before signals are unblocked, because they would run in
        // the parent's memory.
        if let Err(e) = reset_handlers_and(plan.signals_to_reset) {
            return record(&self.signals_errno, &e);
        }
        if let Some(Err(e)) = plan.ids.map(|(uid, gid, groups)| set_ids(uid, gid, groups)) {
            return record(&self.ids_errno, &e);
        }
        // The kernel clears the parent-death signal when IDs change, so this step comes last.
        if plan.dies_with_parent
            && let Err(e) = self.die_with_parent()
        {
            return record(&self.parent_death_errno, &e);
        }
        for (path, errno) in &self.paths {
            let error = self.arguments.exec(path);
            record(errno, &error);
            if !continues_path_search(&error) {
                return;
            }
        }
    }

    fn arrange_descriptors(&self) -> io::Result<()> {
        let mappings = self.plan.descriptors.iter().zip(&self.descriptor_copies);
        // Put the temporary copies above all target numbers, so that no copy is overwritten.
        let targets = self
            .plan
            .descriptors
            .iter()
            .map(|(_, target)| target.saturating_add(1));
        let first_free = targets.fold(FIRST_NON_STANDARD_FD, i32::max);
        for ((source, _), copy) in mappings.clone() {
            copy.store(
                dup_at_least(*source, first_free)?.into_raw_fd(),
                Ordering::Relaxed,
            );
        }
        for ((_, target), copy) in mappings {
            // SAFETY: integer arguments only. The child has its own descriptor table.
            check_errno(unsafe { libc::dup2(copy.load(Ordering::Relaxed), *target) })?;
        }
        self.close_other_descriptors()
    }

    /// Closes every descriptor from 3 up that is not a target. Close-on-exec is not enough: the kernel wakes
    /// the vfork parent before it closes those descriptors, so the child would briefly keep locks and sockets.
    fn close_other_descriptors(&self) -> io::Result<()> {
        let targets = || self.plan.descriptors.iter().map(|(_, target)| *target);
        if let Some(list) = &self.open_descriptors {
            for &fd in list {
                if fd >= FIRST_NON_STANDARD_FD && targets().all(|target| target != fd) {
                    // SAFETY: the child has its own descriptor table. `EBADF` for an unused number is harmless.
                    unsafe { libc::close(fd) };
                }
            }
            // The temporary copies are not in the list.
            for copy in &self.descriptor_copies {
                // SAFETY: the child has its own descriptor table, and no copy has the number of a target.
                unsafe { libc::close(copy.load(Ordering::Relaxed)) };
            }
            return Ok(());
        }
        let mut first = FIRST_NON_STANDARD_FD;
        while let Some(target) = targets().filter(|target| *target >= first).min() {
            if target > first {
                close_range(first, target - 1)?;
            }
            // dup2(2) accepted `target`, so it is below `i32::MAX`.
            first = target.saturating_add(1);
        }
        close_range(first, i32::MAX)
    }

    fn die_with_parent(&self) -> io::Result<()> {
        // SAFETY: integer arguments only.
        check_errno(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong, 0, 0, 0) })?;
        // SAFETY: no arguments, cannot fail.
        if unsafe { libc::getppid() } != self.parent_pid {
            exit_now(128 + libc::SIGKILL);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::ChildWaitStatus;

    fn start(
        paths: &[&str],
        script: &str,
        ids: Option<(u32, u32, Option<&[u32]>)>,
    ) -> Result<ChildWaitStatus, ExecPlanError> {
        let plan = ExecPlan {
            paths: &paths.iter().map(PathBuf::from).collect::<Vec<_>>(),
            argv: &["sh", "-c", script].map(Into::into),
            env: &[("CODE".into(), "5".into())],
            ids,
            dies_with_parent: true,
            ..ExecPlan::default()
        };
        let child = plan.start()?;
        Ok(wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap()
            .1)
    }

    #[test]
    fn executes_the_first_path_that_exists() {
        let status = start(&["/nowhere/sh", "/bin/sh", "/bin/false"], "exit $CODE", None);
        assert_eq!(status.unwrap(), ChildWaitStatus::Exited(5));
    }

    #[test]
    fn reports_the_error_of_each_path_until_one_ends_the_search() {
        let errnos = |paths: &[&str]| match start(paths, "", None) {
            Err(ExecPlanError::Exec(errors)) => errors
                .iter()
                .flat_map(io::Error::raw_os_error)
                .collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        };
        assert_eq!(
            errnos(&["/nowhere/sh", "/dev/null/sh"]),
            [libc::ENOENT, libc::ENOTDIR]
        );
        assert_eq!(errnos(&[&"x".repeat(5000), "/bin/sh"]), [libc::ENAMETOOLONG]);
        assert!(errnos(&[]).is_empty());
    }

    #[test]
    fn a_failed_step_prevents_the_exec() {
        let too_many_groups = vec![0; 70_000];
        let result = start(&["/bin/sh"], "", Some((0, 0, Some(&too_many_groups))));
        assert!(matches!(result, Err(ExecPlanError::Ids(_))), "{result:?}");
    }

    #[test]
    fn only_the_targets_stay_open_before_exec() {
        let file = std::fs::File::open("/bin/sh").unwrap();
        let source = std::os::fd::AsFd::as_fd(&file);
        let target = file.as_raw_fd() + 2;
        // The kernel resolves this path before it closes the close-on-exec descriptors.
        let execute = |fd: i32| {
            let plan = ExecPlan {
                paths: &[format!("/proc/self/fd/{fd}").into()],
                argv: &["sh", "-c", ":"].map(Into::into),
                descriptors: &[(source, target)],
                ..ExecPlan::default()
            };
            plan.start()
                .map(|child| wait(Some(child.pid), ChildWaitOptions::default()).unwrap())
                .is_ok()
        };
        assert!(!execute(file.as_raw_fd()));
        assert!(execute(target));
    }

    #[test]
    fn unlisted_descriptors_are_not_inherited() {
        let file = std::fs::File::open("/dev/null").unwrap();
        crate::handover::inheritable(std::os::fd::AsFd::as_fd(&file), true).unwrap();
        let script = format!("test -e /proc/self/fd/{}", file.as_raw_fd());
        assert_eq!(
            start(&["/bin/sh"], &script, None).unwrap(),
            ChildWaitStatus::Exited(1)
        );
        assert!(file.metadata().is_ok());
    }
}
