//! Applies the latest schedule from the cluster leader on this node: saves the schedule to disk and renders
//! the templates of its roles (applications).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use cluster::http::{HttpConnectionId, HttpResponse};
use serde_json::Value;
use sys::calendar::UtcDateTime;
use sys::poller::EpollPoller;
use sys::time::MonotonicTime;
use verwalter_model::api::RoleStatus;
use verwalter_model::instances::roles::{PartiallyAppliedSchedule, RoleApplyProgress};
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp, roles};

use super::query_module::{WasmQueryAssignedRoles, WasmQueryModule, WasmQueryResult};
use crate::apply::{RendererLaunchMethod, RoleTemplateVariables, ScheduleApplier, ScheduleApplierSettings};
use crate::daemon::flags::VerwalterDaemonOptions;
use crate::schedule_store::{backup, disk};

/// Delay before retrying to save a schedule.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before `query.wasm` is called again after it failed to derive the roles from a schedule. The
/// operator may have replaced the module by then.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Applies schedules on this node.
pub struct ActiveScheduleManager {
    apply: ScheduleApplier,
    hostname: String,
    storage: PathBuf,
    dry_run: bool,
    /// Hash of the active schedule.
    hash: Option<String>,
    /// A new schedule and the scheduler's log output, which are applied in the next iteration of the event
    /// loop. The schedule is not applied at once, because parsing and saving several megabytes in one
    /// iteration would delay an election heartbeat.
    pending: Option<(Rc<ClusterSchedule>, Option<String>)>,
    /// Whether the daemon has learned which images are complete on this node. No new schedule is applied
    /// until then.
    has_image_status: bool,
    /// The stamp of the latest adopted schedule. Its position can change without its data.
    adopted: Option<ScheduleIdentityStamp>,
    pending_save: Option<Rc<ClusterSchedule>>,
    newly_saved: Option<ScheduleIdentityStamp>,
    unsaved: Option<UnsavedSchedule>,
    query_module: WasmQueryModule,
    /// The roles (applications) that the operator's `query.wasm` module has derived from the active schedule,
    /// or its error. `None` if there is no such module.
    query_result: Option<Result<WasmQueryAssignedRoles, String>>,
    /// Time at which a failed `query.wasm` is retried.
    query_retry_at: Option<MonotonicTime>,
}

/// A schedule that could not be saved to disk.
struct UnsavedSchedule {
    schedule: Rc<ClusterSchedule>,
    error: String,
    /// Time of the next attempt to save the schedule.
    retry_at: MonotonicTime,
}

impl ActiveScheduleManager {
    /// Creates the manager. If a required directory is missing, the error names it.
    pub fn new(
        options: &VerwalterDaemonOptions,
        poller: &EpollPoller,
        token: u64,
    ) -> Result<ActiveScheduleManager, String> {
        let defaults = ScheduleApplierSettings::new(
            &options.hostname,
            &options.config,
            &options.logs,
            &options.storage,
        );
        let settings = ScheduleApplierSettings {
            program: if options.sudo {
                RendererLaunchMethod::Sudo
            } else {
                RendererLaunchMethod::CurrentExe
            },
            machine_id: Some(options.id),
            lithos_metrics: options.lithos.clone(),
            dry_run: options.dry_run,
            time_limit: options.time_limit.unwrap_or(defaults.time_limit),
            ..defaults
        };
        Ok(ActiveScheduleManager {
            apply: ScheduleApplier::new(settings, poller, token).map_err(|e| e.to_string())?,
            hostname: options.hostname.clone(),
            storage: options.storage.clone(),
            dry_run: options.dry_run,
            hash: None,
            pending: None,
            has_image_status: false,
            adopted: None,
            pending_save: None,
            newly_saved: None,
            unsaved: None,
            query_module: WasmQueryModule::new(&options.config, &options.hostname, poller, token),
            query_result: None,
            query_retry_at: None,
        })
    }

    /// Queues `schedule` to be applied by the next call to `turn`, unless it is already active.
    ///
    /// `scheduler_log` is the scheduler's output if the scheduler ran on this node.
    pub fn adopt(&mut self, schedule: &Rc<ClusterSchedule>, scheduler_log: Option<String>) {
        let previous = self.adopted.replace(schedule.stamp().clone());
        if !previous.is_some_and(|previous| previous.is_equivalent(schedule.stamp())) {
            self.pending_save = Some(Rc::clone(schedule));
        }
        let hash = &schedule.stamp().hash;
        if self.hash.as_ref() != Some(hash) {
            self.hash = Some(hash.clone());
            self.pending = Some((Rc::clone(schedule), scheduler_log));
        }
    }

    /// Returns the schedule that has reached the disk since the last call.
    pub fn take_saved(&mut self) -> Option<ScheduleIdentityStamp> {
        self.newly_saved.take()
    }

    fn find_roles(
        &mut self,
        schedule: &Rc<ClusterSchedule>,
        scheduler_log: Option<String>,
        now: MonotonicTime,
    ) {
        self.query_retry_at = None;
        if !self.query_module.exists() {
            self.query_result = None;
            self.apply.set_schedule(Rc::clone(schedule), scheduler_log, now);
        } else if let Err(reason) = self.query_module.find_roles(schedule, scheduler_log, now) {
            self.handle_query_result(Rc::clone(schedule), None, Err(reason), now);
        }
    }

    /// Forwards an HTTP request to `query.wasm`. A later call to `turn` returns the response.
    ///
    /// An error is a response that must be sent immediately.
    pub fn submit_query(
        &mut self,
        client: HttpConnectionId,
        schedule: &ClusterSchedule,
        path: &str,
        body: Value,
        now: MonotonicTime,
    ) -> Result<(), HttpResponse> {
        self.query_module.start_query(client, schedule, path, body, now)
    }

    /// Applies the roles (applications) that the operator's `query.wasm` module has derived from `schedule`.
    /// If the module has failed, nothing is rendered for this schedule.
    fn handle_query_result(
        &mut self,
        schedule: Rc<ClusterSchedule>,
        scheduler_log: Option<String>,
        roles: Result<WasmQueryAssignedRoles, String>,
        now: MonotonicTime,
    ) {
        if self.hash.as_ref() != Some(&schedule.stamp().hash) {
            return;
        }
        match &roles {
            Ok(roles) => {
                self.apply
                    .set_schedule_with_roles(schedule, roles.to_render.clone(), scheduler_log, now)
            }
            Err(reason) => {
                if self.query_error() != Some(reason) {
                    log::error!("{reason}");
                }
                self.query_retry_at = Some(now + QUERY_RETRY_INTERVAL);
            }
        }
        self.query_result = Some(roles);
    }

    fn save(&mut self, schedule: &Rc<ClusterSchedule>, now: MonotonicTime) {
        if self.dry_run {
            self.newly_saved = Some(schedule.stamp().clone());
            return;
        }
        let stored = disk::store(&self.storage, schedule).and_then(|()| {
            self.newly_saved = Some(schedule.stamp().clone());
            backup::rotate(&self.storage, schedule, UtcDateTime::now())
        });
        let before = self.unsaved.take().map(|unsaved| unsaved.error);
        if let Err(reason) = stored {
            if before.as_ref() != Some(&reason) {
                log::error!("{reason}");
            }
            self.unsaved = Some(UnsavedSchedule {
                schedule: Rc::clone(schedule),
                error: reason,
                retry_at: now + SAVE_RETRY_INTERVAL,
            });
        }
    }

    /// Returns this node's roles in `schedule` with their variables, and the names of all roles.
    pub fn roles(&self, schedule: &ClusterSchedule) -> WasmQueryAssignedRoles {
        match &self.query_result {
            Some(Ok(roles)) => roles.clone(),
            _ => WasmQueryAssignedRoles {
                to_render: roles::roles_for_node(
                    schedule.data(),
                    &self.hostname,
                    &UtcDateTime::now().to_string(),
                ),
                all_roles: roles::names(schedule.data()),
            },
        }
    }

    /// Stores the transfer progress of the deployed images: the fraction that each node has received, indexed
    /// by image and node. `None` means that the progress is not known yet.
    pub fn set_images(
        &mut self,
        images: Option<&BTreeMap<String, BTreeMap<String, f64>>>,
        now: MonotonicTime,
    ) {
        self.has_image_status = images.is_some();
        let entries = images.into_iter().flatten();
        let local =
            entries.map(|(name, by_node)| (name, by_node.get(&self.hostname).copied().unwrap_or(0.0)));
        let incomplete = local.filter(|(_, fraction)| *fraction < 1.0);
        self.apply.set_incomplete_images(
            incomplete
                .map(|(name, fraction)| (name.clone(), fraction))
                .collect(),
            now,
        );
    }

    /// Returns two maps from the name of a role (application) to its template variables. The first map has
    /// the variables that the schedule assigns to this node. The second map has the variables in use, which
    /// are the previous ones while a role waits for its image to arrive.
    pub fn variables(&self) -> Option<[&BTreeMap<String, RoleTemplateVariables>; 2]> {
        self.apply.roles()
    }

    /// Renders all roles again with the current templates.
    pub fn force(&mut self, now: MonotonicTime) {
        self.query_retry_at = self.query_retry_at.map(|_| now);
        self.apply.rescan(now);
        self.apply.force_render_all(now);
    }

    /// Retries the failed roles without waiting for their backoff.
    pub fn retry_failed(&mut self, now: MonotonicTime) {
        self.apply.retry_failed(now);
    }

    /// Renders one role according to the schedule. Fails if this node has no such role.
    pub fn render(&mut self, role: &str, now: MonotonicTime) -> Result<(), String> {
        self.apply.render(role, now)
    }

    /// Restores the previous state of a role. Fails if this node has no such role or the role has no previous
    /// state.
    pub fn restore_previous(&mut self, role: &str, now: MonotonicTime) -> Result<(), String> {
        self.apply.restore_previous(role, now)
    }

    /// Performs the pending work of one event loop iteration: saves the schedule, polls `query.wasm` and
    /// advances template rendering. Returns the responses to the HTTP requests that were passed to
    /// `submit_query`.
    pub fn turn(&mut self, now: MonotonicTime) -> Vec<(HttpConnectionId, HttpResponse)> {
        if let Some(schedule) = self.pending_save.take_if(|_| self.has_image_status) {
            self.save(&schedule, now);
        }
        if let Some((schedule, scheduler_log)) = self.pending.take_if(|_| self.has_image_status) {
            self.find_roles(&schedule, scheduler_log, now);
        }
        let mut responses = Vec::new();
        while let Some(result) = self.query_module.next_result(now) {
            match result {
                WasmQueryResult::Roles(schedule, scheduler_log, roles) => {
                    self.handle_query_result(schedule, scheduler_log, roles, now)
                }
                WasmQueryResult::ClientResponse(client, response) => responses.push((client, response)),
            }
        }
        if self.query_retry_at.is_some_and(|at| now >= at)
            && let Some(schedule) = self.query_module.last_requested_schedule()
        {
            self.find_roles(&schedule, None, now);
        }
        self.apply.advance(now);
        if let Some(unsaved) = self.unsaved.as_ref().filter(|unsaved| now >= unsaved.retry_at) {
            let schedule = Rc::clone(&unsaved.schedule);
            self.save(&schedule, now);
        }
        responses
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let pending = if self.pending_save.is_some() && self.has_image_status {
            Some(now)
        } else {
            None
        };
        let save = self.unsaved.as_ref().map(|unsaved| unsaved.retry_at);
        let all = [
            pending,
            self.apply.deadline(now),
            save,
            self.query_module.deadline(),
            self.query_retry_at,
        ];
        all.into_iter().flatten().min()
    }

    /// Returns the error that prevents saving the schedule to disk.
    pub fn error(&self) -> Option<&str> {
        self.unsaved.as_ref().map(|unsaved| &*unsaved.error)
    }

    /// Returns the error that prevents writing the deployment logs.
    pub fn log_error(&self) -> Option<&str> {
        self.apply.log_error()
    }

    /// Returns the error that prevented `query.wasm` from returning roles.
    pub fn query_error(&self) -> Option<&str> {
        self.query_result.as_ref()?.as_ref().err().map(String::as_str)
    }

    /// Returns the names of the failed roles.
    pub fn failed(&self) -> Vec<&str> {
        self.apply.failed().collect()
    }

    /// Returns whether `role` is scheduled on this node, and its last render has finished successfully.
    pub fn is_applied(&self, role: &str) -> bool {
        self.variables()
            .is_some_and(|[_, active]| active.contains_key(role))
            && self.apply.unapplied().all(|name| name != role)
    }

    /// Returns whether there is an active schedule and all of its roles have been rendered.
    pub fn is_settled(&self) -> bool {
        self.has_queued_all_roles() && self.apply.is_settled()
    }

    /// Returns which roles have failed, and which have not been applied for the current schedule.
    pub fn role_progress(&self) -> RoleApplyProgress {
        let is_partial = self.has_queued_all_roles() && !self.apply.is_settled();
        let hash = self.hash.as_ref().filter(|_| is_partial);
        RoleApplyProgress {
            failed: self.apply.failed().map(String::from).collect(),
            partial: hash.map(|hash| PartiallyAppliedSchedule {
                hash: hash.clone(),
                unapplied: self.apply.unapplied().map(String::from).collect(),
            }),
        }
    }

    fn has_queued_all_roles(&self) -> bool {
        self.hash.is_some()
            && self.pending.is_none()
            && !self.query_module.is_finding_roles()
            && self.query_retry_at.is_none()
    }

    /// Returns the hash of the schedule that the statuses of this node's roles (applications) refer to.
    /// Returns `None` while a new schedule or new templates are being read.
    pub fn current_schedule(&self) -> Option<&str> {
        let is_reading = self.pending.is_some()
            || self.query_module.is_finding_roles()
            || self.apply.has_template_changes();
        if is_reading { None } else { self.hash.as_deref() }
    }

    /// Returns the status of each role on this node.
    pub fn status(&self, now: MonotonicTime) -> Vec<RoleStatus> {
        self.apply.status(now)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;
    use sys::time::UnixTime;

    use super::*;
    use crate::daemon::flags::tests::parse_options;

    #[test]
    fn schedule_is_saved_in_next_loop_iteration() {
        let t = TestTempDir::new();
        for name in ["config", "lib", "log"] {
            std::fs::create_dir(t.0.join(name)).unwrap();
        }
        let dir = t.0.display();
        let options = parse_options(&format!(
            "--hostname a --config-dir {dir}/config --storage-dir {dir}/lib --log-dir {dir}/log"
        ));
        let options = options.unwrap();
        let mut manager = ActiveScheduleManager::new(&options, &EpollPoller::new().unwrap(), 1).unwrap();
        let schedule = Rc::new(ClusterSchedule::new(
            serde_json::Map::new(),
            UnixTime::from_millis(7),
            options.id,
        ));
        manager.adopt(&schedule, None);
        let now = MonotonicTime::now();
        assert_eq!(manager.deadline(now), None, "images may be missing");
        manager.set_images(Some(&BTreeMap::new()), now);
        assert_eq!(disk::load(&options.storage), Ok(None));
        assert!(manager.deadline(now) == Some(now) && !manager.is_settled());
        assert_eq!(manager.take_saved(), None);
        manager.turn(now);
        assert_eq!(manager.take_saved().as_ref(), Some(schedule.stamp()));
        assert_eq!(disk::load(&options.storage).unwrap().as_ref(), Some(&*schedule));
        assert!(manager.is_settled());
    }
}
