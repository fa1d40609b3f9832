//! The surroundings of a request: the local daemon, the leader, and the workstation that waits for the result.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::ClusterSecretKey;
use cluster::api_client::{DaemonApiClient, parse_json_response, signed_post};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sys::{deadline, poll};
use verwalter_model::api::{DaemonResource, NodeStatus};
use verwalter_model::application::data::{DataRelease, DataRequest, DataStatus, OPERATION_ACTION};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::remote::{DEFAULT_DEPLOY_PORT, LOCAL_DAEMON, decode, explain_error};
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_model::ssh::progress::ProgressEvent;

use crate::host::data_directory::DataDirectory;
use crate::progress;
use crate::schedule_store::disk;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// This leaves time to renew an operation's lease with the next leader.
const ACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// After a boot, the services respond several seconds before there is a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Covers the transfer of the parent's images to a leader that lacks them.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub struct DataSession {
    pub directory: DataDirectory,
    pub reserve: DiskSpaceReserve,
    /// The name of this node.
    pub node: String,
    /// Whether the cluster had a leader at the start of the session.
    pub has_leader: bool,
    machine_id: String,
    pub storage: PathBuf,
    cluster_key: PathBuf,
}

impl DataSession {
    pub fn open(
        application: &str,
        storage: &Path,
        cluster_key: &Path,
        reserve: DiskSpaceReserve,
    ) -> Result<DataSession, String> {
        let (_, status) = connect(cluster_key)?;
        Ok(DataSession {
            directory: DataDirectory::of(application)?,
            reserve,
            node: status.hostname,
            has_leader: status.leader.is_some(),
            machine_id: status.id,
            storage: storage.into(),
            cluster_key: cluster_key.into(),
        })
    }

    pub fn status(&self) -> Result<ApplicationStatus, String> {
        let schedule = disk::load(&self.storage)?;
        let status = schedule
            .and_then(|schedule| ApplicationStatus::all(schedule.data()).remove(&self.directory.application));
        Ok(status.unwrap_or_default())
    }

    pub fn for_application(&self, application: &str) -> Result<DataSession, String> {
        Ok(DataSession {
            directory: DataDirectory::of(application)?,
            ..self.clone()
        })
    }

    /// Returns the last release that has reached all nodes.
    pub fn running_version(&self) -> Result<Option<String>, String> {
        let Some(schedule) = disk::load(&self.storage)? else {
            return Ok(None);
        };
        let rollout = RoleRolloutProgress::for_role(schedule.data(), &self.directory.application)?;
        Ok(rollout
            .map(|rollout| rollout.from)
            .filter(|version| !version.is_empty()))
    }

    /// Makes this node store the parent's `release` for a copy. Returns the version names that it has there, once the
    /// leader can start them.
    pub fn inherit_release(&self, release: &DataRelease) -> Result<DataRelease, String> {
        release.require_known_schema("use a backup from before or after that deployment")?;
        let inherited: DataRelease = self.call_distribution("inherit", &json!(release))?;
        self.wait_for_upload(&inherited.version, |status| status.copy?.newest_upload)?;
        Ok(inherited)
    }

    pub(super) fn call_distribution<T: DeserializeOwned>(
        &self,
        route: &str,
        body: &Value,
    ) -> Result<T, String> {
        let (mut client, _) = connect(&self.cluster_key)?;
        let path = format!("/v1/{route}/{}", self.directory.application);
        // The distribution process issues no challenges, and a repeated request only stores another unused release.
        let call = signed_post(
            (Ipv4Addr::LOCALHOST, DEFAULT_DEPLOY_PORT).into(),
            &path,
            body.to_string().into_bytes(),
            Some(&ClusterSecretKey::read(&self.cluster_key)?),
        );
        let response = client.send_and_wait(call.idle_timeout(RELEASE_TIMEOUT));
        decode(parse_json_response(response.map_err(explain_error)?)?)
    }

    /// Waits until `newest` finds `version` in the leader's status.
    pub(super) fn wait_for_upload(
        &self,
        version: &str,
        newest: impl Fn(ApplicationStatus) -> Option<String>,
    ) -> Result<(), String> {
        let mut check = progress(|| "waiting for the leader to receive the release".into());
        let has_arrived = deadline::try_wait_until(RELEASE_TIMEOUT, POLL_INTERVAL, || {
            check()?;
            Ok::<_, String>(newest(self.status()?).as_deref() == Some(version))
        })?;
        match has_arrived {
            true => Ok(()),
            false => Err(format!(
                "the leader has not received release {version}; see `verwalter status`"
            )),
        }
    }

    /// Fails if another installation has the data. Returns the default if the application has no data yet.
    pub fn own_data(&self) -> Result<DataStatus, String> {
        match self.status()?.data {
            Some(data) if self.machine_id != data.machine_id => Err(format!(
                "{} does not have the data; see `vagga ps --on {}`",
                self.node, self.directory.application
            )),
            data => Ok(data.unwrap_or_default()),
        }
    }

    pub fn send_request(&self, request: &DataRequest) -> Result<(), String> {
        self.send_action(OPERATION_ACTION, "request", &json!(request).to_string())
    }

    /// Returns once a majority of the nodes has stored the action's effect.
    pub fn send_action(&self, action: &str, argument: &str, value: &str) -> Result<(), String> {
        let (mut client, leader) = deadline::wait_for(ELECTION_TIMEOUT, POLL_INTERVAL, || {
            let (client, status) = connect(&self.cluster_key)?;
            Ok::<_, String>(status.leader_address(LOCAL_DAEMON).map(|leader| (client, leader)))
        })?
        .ok_or("the cluster has no leader; see `verwalter status`")?;
        let body = json!({"button": {"role": self.directory.application, "action": action, argument: value}});
        client
            .post(leader, "/v1/wait_action", &body)
            .map(drop)
            .map_err(explain_error)
    }
}

fn connect(cluster_key: &Path) -> Result<(DaemonApiClient, NodeStatus), String> {
    let mut client = DaemonApiClient::new(Some(ClusterSecretKey::read(cluster_key)?), ACTION_TIMEOUT)?;
    let status = NodeStatus::fetch(&mut client, LOCAL_DAEMON).map_err(explain_error)?;
    Ok((client, status))
}

/// Returns a check that reports `describe()` at intervals, and fails once the workstation has disconnected.
pub fn progress(describe: impl Fn() -> String) -> impl FnMut() -> Result<(), String> {
    let (started_at, mut next) = (Instant::now(), PROGRESS_INTERVAL);
    move || {
        if poll::has_hung_up(io::stderr().as_fd()) {
            return Err("the command was interrupted".into());
        }
        if started_at.elapsed() >= next {
            progress::send(ProgressEvent::Pending {
                activity: describe(),
                elapsed_secs: started_at.elapsed().as_secs(),
            });
            next = started_at.elapsed() + PROGRESS_INTERVAL;
        }
        Ok(())
    }
}
