//! The daemon's part of the mesh. It probes the tunnels without blocking, and leaves all changes to child processes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::instances::{ClusterProblem, ClusterProblemKind};

use crate::builtin_templates::is_mesh_intact;
use crate::mesh::links::SavedEndpoints;
use crate::mesh::{LocalMesh, MemberList, SignedMemberList, clones, own_command, restore_command};
use crate::probes::tunnel::TunnelProbes;
use crate::probes::{REPORT_DELAY, ROUND_INTERVAL};

/// Interval for fetching the member list and saving the endpoints while nothing indicates a change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between two starts of a task.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A command of which at most one process runs.
#[derive(Default)]
struct MeshTask {
    child: Option<Child>,
    is_requested: bool,
    has_failed: bool,
    next_start_at: MonotonicTime,
}

impl MeshTask {
    fn advance(&mut self, now: MonotonicTime, command: impl FnOnce() -> Command) {
        if let Some(result) = self.child.as_mut().and_then(|child| child.try_wait().transpose()) {
            (self.child, self.has_failed) = (None, !result.is_ok_and(|status| status.success()));
        }
        if self.child.is_none() && self.is_requested && now >= self.next_start_at {
            self.child = command()
                .spawn()
                .inspect_err(|e| log::warn!("cannot maintain the mesh: {e}"))
                .ok();
            (self.is_requested, self.next_start_at) = (self.child.is_none(), now + RETRY_INTERVAL);
        }
    }
}

#[derive(Default)]
pub struct MeshMonitor {
    storage: PathBuf,
    mesh: Option<LocalMesh>,
    /// The inode and modification time of the member list.
    file_version: Option<(u64, i64, i64)>,
    load_error: Option<String>,
    tunnels: TunnelProbes,
    /// Probes outside the tunnel, which distinguish a broken tunnel from a node that is down.
    endpoints: TunnelProbes,
    restore: MeshTask,
    fetch: MeshTask,
    reconnect: MeshTask,
    next_round_at: MonotonicTime,
    next_refresh_at: MonotonicTime,
    failing_since: Option<MonotonicTime>,
    problem: Option<String>,
    clones: BTreeSet<IpAddr>,
}

impl MeshMonitor {
    pub fn new(storage: &Path) -> MeshMonitor {
        let mut monitor = MeshMonitor {
            storage: storage.into(),
            ..MeshMonitor::default()
        };
        monitor.reload();
        monitor
    }

    /// Reads the member list if its file has changed. The last valid list stays in use.
    pub fn reload(&mut self) {
        let metadata = SignedMemberList::path(&self.storage).metadata().ok();
        let version = metadata.map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
        if std::mem::replace(&mut self.file_version, version) != version {
            let had_mesh = self.mesh.is_some();
            self.load_error = LocalMesh::load(&self.storage).map(|mesh| self.mesh = mesh).err();
            self.restore.is_requested |= self.load_error.is_none() && (had_mesh || self.mesh.is_some());
        }
    }

    pub fn list(&self) -> Option<&MemberList> {
        self.mesh.as_ref().map(|mesh| &mesh.list)
    }

    pub fn request_fetch(&mut self) {
        self.fetch.is_requested = true;
    }

    /// Returns `None` on a node without a mesh.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.file_version.map(|_| self.next_round_at)
    }

    /// Runs the probes if they are due. Returns whether the problems have changed.
    pub fn turn(&mut self, now: MonotonicTime) -> bool {
        if self.deadline().is_none_or(|due| now < due) {
            return false;
        }
        self.next_round_at = now + ROUND_INTERVAL;
        self.reload();
        let broken_tunnels = self.probe(now);
        let storage = &self.storage;
        self.restore.is_requested |= self.restore.has_failed;
        self.restore.advance(now, || restore_command(storage));
        self.fetch
            .advance(now, || own_command(&["mesh", "fetch"], storage));
        self.reconnect
            .advance(now, || own_command(&["mesh", "reconnect"], storage));
        let failure = match &self.load_error {
            Some(reason) => Some(format!("cannot use its member list: {reason}")),
            None if self.restore.has_failed => Some(
                "cannot set up the mesh; run `verwalter render --restore-network` there to see why".into(),
            ),
            None => broken_tunnels,
        };
        self.failing_since = failure.as_ref().map(|_| self.failing_since.unwrap_or(now));
        let problem = failure.filter(|_| {
            self.failing_since
                .is_some_and(|since| now >= since + REPORT_DELAY)
        });
        let has_changed = std::mem::replace(&mut self.problem, problem) != self.problem;
        has_changed | (std::mem::replace(&mut self.clones, clones::announced()) != self.clones)
    }

    /// Requests the tasks that the mesh needs, and describes the broken tunnels.
    fn probe(&mut self, now: MonotonicTime) -> Option<String> {
        let mesh = self.mesh.as_ref()?;
        self.restore.is_requested |= self.restore.child.is_none() && !is_mesh_intact(mesh);
        mesh.peers().next()?;
        let before = self.tunnels.unreachable_nodes().clone();
        self.tunnels.run_round(
            mesh.peers()
                .map(|peer| (peer.name.clone(), peer.address))
                .collect(),
        );
        let down = self.tunnels.unreachable_nodes();
        self.reconnect.is_requested |= !down.is_empty();
        if *down != before || now >= self.next_refresh_at {
            self.next_refresh_at = now + REFRESH_INTERVAL;
            (self.fetch.is_requested, self.reconnect.is_requested) = (true, true);
        }
        let saved = std::cell::LazyCell::new(|| SavedEndpoints::load(&self.storage));
        let endpoint = |name: &String| {
            Some((
                name.clone(),
                saved.candidates(mesh.list.member(name)?).first()?.ip(),
            ))
        };
        let targets = std::collections::BTreeMap::from_iter(down.iter().filter_map(endpoint));
        self.endpoints.run_round(targets.clone());
        let broken = Vec::from_iter(
            targets
                .into_keys()
                .filter(|name| !self.endpoints.unreachable_nodes().contains(name)),
        );
        (!broken.is_empty()).then(|| TunnelProbes::describe_failure(&broken))
    }

    pub fn clone_problem(&self, node: &str) -> Option<ClusterProblem> {
        let addresses = Vec::from_iter(self.clones.iter().map(IpAddr::to_string)).join(" and ");
        Some(ClusterProblem {
            node: node.into(),
            daemon: "clone".into(),
            address: Some(*self.clones.first()?),
            text: format!(
                "has a clone at {addresses}, which gets no traffic and runs no services; shut the clone down when \
                 you no longer need it, because it has the cluster's keys"
            ),
            kind: ClusterProblemKind::DuplicateId,
            ..ClusterProblem::default()
        })
    }

    /// `node` is the name of this node in schedules.
    pub fn problem(&self, node: &str) -> Option<ClusterProblem> {
        Some(ClusterProblem {
            node: node.into(),
            daemon: "tunnel".into(),
            text: self.problem.clone()?,
            kind: ClusterProblemKind::Network,
            ..ClusterProblem::default()
        })
    }
}
