//! Handles processes and files left behind by older `lithos_tree` versions.
//!
//! Older versions had two features that were removed:
//!
//! * A *standby* was a replacement container that was prepared in advance and waited for the running
//!   container of the same name to exit. Its files were named `NAME~`.
//! * The *fork server* was a process that created every `lithos_knot` process by forking itself.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use common::daemon::handover::claim;
use serde_derive::Deserialize;
use sys::fs::remove_tree;
use sys::proc::running_name;
use sys::process::{self, ChildWaitOptions};
use sys::{pidfd, poll};

/// Maximum time to wait for a killed standby (a replacement container prepared by an older `lithos_tree`) to
/// exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// A standby container inherited from an older `lithos_tree` during an upgrade. A standby is a replacement
/// that was prepared in advance and waits for the running container of the same name to exit.
#[derive(Debug, Deserialize)]
pub struct LegacyStandbyContainer {
    outer: Option<i32>,
    inner: Option<i32>,
    pidfd: Option<i32>,
    channel: Option<i32>,
}

impl LegacyStandbyContainer {
    /// Kills this unused replacement container. If it does not exit in time, it is reaped later as an orphan.
    pub fn kill(self) {
        drop((claim(self.pidfd), claim(self.channel)));
        let nohang = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        // These processes are our children, so their PIDs cannot be reused until we reap them.
        for pid in self.outer.into_iter().chain(self.inner) {
            let _ = process::kill(pid, libc::SIGKILL);
            if let Ok(fd) = pidfd::open(pid) {
                let _ = poll::wait(&[fd.as_fd()], Some(Instant::now() + KILL_TIMEOUT));
            }
            let _ = process::wait(Some(pid), nohang);
        }
    }
}

/// Returns whether `pid` is the init process of a standby: a replacement container that an older
/// `lithos_tree` prepared in advance. A standby exits when the `lithos_tree` that created it exits.
pub fn is_standby(pid: i32) -> bool {
    running_name(pid).as_deref() == Some("lithos_standby")
}

/// Returns whether the command line `line` is `PROGRAM --fork-server --master MASTER`.
///
/// Older versions created each `lithos_knot` process by forking a server process with this command line. A
/// new child keeps the server's command line until it sets its own.
pub fn is_fork_server(line: &[u8], master: &Path) -> bool {
    let mut words = line.split(|b| *b == 0).skip(1);
    let options = [words.next(), words.next()] == [Some(&b"--fork-server"[..]), Some(b"--master")];
    options && words.next() == Some(master.as_os_str().as_bytes())
}

/// Renames a container's state directory and exit status file from `NAME~` to `NAME`.
///
/// Older versions prepared a replacement container (a standby) under the name `NAME~`. Its files keep that
/// name if `lithos_tree` died just after activating the standby.
pub fn rename_standby_files(state: &Path, records: &Path, name: &str) -> io::Result<()> {
    for (dir, suffix) in [(state, ""), (records, ".exit")] {
        let (from, to) = (
            dir.join(format!("{name}~{suffix}")),
            dir.join(format!("{name}{suffix}")),
        );
        if from.exists() {
            // Remove the file or directory of the previous container with this name.
            remove_tree(&to)?;
            std::fs::rename(&from, &to)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sys::process::{exit_now, fork, ForkParentOrChild, NamespaceFlags};
    use sys::testing::TestTempDir;

    use super::*;
    use crate::tree::takeover::handover::SupervisorReexecSnapshot;

    /// The JSON state that an older `lithos_tree` passes to the new program during an upgrade. It includes
    /// standbys (replacement containers prepared in advance). Some fields that all versions share are
    /// omitted.
    const LEGACY_STATE_JSON: &str = r#"{"pid":7,"master":"/m","master_text":"","machine":{"groups":{"app/web":{"wanted":{"is":{
        "instances":[{"name":"app/web.0","json":"{}","restart_timeout":0,"backoff":null,"waits":true,"ports":[],"standby":true}],
        "spares":[],"max_unavailable":null}},"slots":{"0":{"state":{"running":{"pid":9,"json":"{}","ready":true,"stop":false}},
        "started":5,"ends":0,"kill_at":null,"ended":4}}}},"stopping":false,"random":1,"figures":{"standbys":1}},
        "lives":{"app/web.0":{"outer":null,"inner":9,"ours":true,"pidfd":null,"channel":null,"awaited":false}},
        "sockets":[],"pid_file":3,"standbys":{"app/web.0":{"json":"{}","kept":"always","outer":null,"inner":INNER,"pidfd":null,
        "channel":null,"stamps":[],"parked":true}}}"#;

    #[test]
    fn keeps_containers_and_kills_standbys_of_older_tree() {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
            std::thread::sleep(Duration::from_secs(60));
            exit_now(0)
        };
        let state: SupervisorReexecSnapshot =
            serde_json::from_str(&LEGACY_STATE_JSON.replace("INNER", &child.pid.to_string())).unwrap();
        let alive: Vec<_> = state.lifecycle.alive().collect();
        assert_eq!(alive, [("app/web.0".to_string(), Some(9))]);
        assert_eq!(state.containers["app/web.0"].inner, Some(9));
        state
            .standbys
            .into_values()
            .for_each(LegacyStandbyContainer::kill);
        assert!(process::kill(child.pid, 0).is_err(), "it is still there");
    }

    #[test]
    fn renames_files_of_activated_standby() {
        let t = TestTempDir::new();
        let (state, records) = (t.0.join("state"), t.0.join("knots"));
        for dir in ["state/app/web.0", "state/app/web.0~", "knots/app"] {
            std::fs::create_dir_all(t.0.join(dir)).unwrap();
        }
        std::fs::write(state.join("app/web.0~/own"), "").unwrap();
        std::fs::write(records.join("app/web.0~.exit"), "new").unwrap();
        std::fs::write(records.join("app/web.0.exit"), "old").unwrap();
        for _ in 0..2 {
            rename_standby_files(&state, &records, "app/web.0").unwrap();
            assert!(state.join("app/web.0/own").exists() && !state.join("app/web.0~").exists());
            let exit = std::fs::read_to_string(records.join("app/web.0.exit"));
            assert_eq!(exit.unwrap(), "new");
        }
    }

    #[test]
    fn recognizes_fork_server_command_line() {
        let line = b"/usr/bin/lithos_knot\0--fork-server\0--master\0/m\0";
        assert!(is_fork_server(line, Path::new("/m")));
        assert!(!is_fork_server(line, Path::new("/other")) && !is_fork_server(b"", Path::new("/m")));
    }
}
