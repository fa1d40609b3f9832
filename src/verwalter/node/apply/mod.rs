//! Applies a schedule on this node by rendering the templates of each role (application). Each role is
//! rendered by its own `verwalter_render` process. A few of these processes run at a time while the daemon's
//! event loop continues.
//!
//! Running renders register their file descriptors with the event loop's [`EpollPoller`], all under one
//! token. The event loop must wake up for that token and at `ScheduleApplier::deadline`. It calls
//! `ScheduleApplier::advance` in every iteration. Nothing here blocks for longer than it takes to write a log
//! line or a small file.
//!
//! ```no_run
//! use std::rc::Rc;
//! use sys::poller::{EpollEventBuffer, EpollPoller};
//! use sys::time::MonotonicTime;
//! use verwalter_node::apply::{ScheduleApplier, ScheduleApplierSettings};
//! use verwalter_model::schedule::ClusterSchedule;
//!
//! # fn newest_schedule() -> Option<Rc<ClusterSchedule>> { None }
//! # fn main() -> std::io::Result<()> {
//! let settings = ScheduleApplierSettings::new("alpha", "/etc/verwalter", "/var/log/verwalter", "/var/lib/verwalter");
//! let (poller, mut events) = (EpollPoller::new()?, EpollEventBuffer::new());
//! // Loads the roles that the previous daemon applied. 5 is the poller token.
//! let mut applier = ScheduleApplier::new(settings, &poller, 5)?;
//! loop {
//!     let now = MonotonicTime::now();
//!     // The schedule comes from the local scheduler, or is confirmed by the leader.
//!     if let Some(schedule) = newest_schedule() {
//!         applier.set_schedule(schedule, None, now);
//!     }
//!     applier.advance(now);                  // starts and reaps renders, writes logs
//!     let status = applier.status(now);      // one entry per role, for the HTTP API
//!     let errors = applier.failed().count();      // for pongs and `failed_roles`
//!     poller.wait(&mut events, applier.deadline(now))?;
//! }
//! # }
//! ```
//!
//! * **Rendering**: a role is rendered if its variables or templates have changed since this process last
//!   rendered it, so every role is rendered once after a start. If a template mentions `full_schedule`, the
//!   whole schedule counts as a variable. Template changes are detected automatically.
//!   `ScheduleApplier::force_render_all` serves explicit requests from the operator.
//! * **Failures**: a failed render is retried after 5 s, 10 s and so on, up to 5 min, while other roles
//!   continue. Nothing is rolled back.
//! * **Removal**: a role that is no longer scheduled on this node is rendered one last time with `--remove`.
//!   Lists and objects in its last variables are emptied, and `removed` is true. If a render file has
//!   `on-remove` commands, they run instead of `commands`. The variables are stored on disk (see `records`),
//!   so a role is also removed if it left the schedule while no daemon was running.
//! * **Drift**: rendered files are checked once a minute. External changes appear in the status, and are
//!   reverted if the render file has `correct-drift`.
//! * **Restoring**: the input of each role's render is stored, and `ScheduleApplier::restore_previous` can
//!   return to the previous input.
//! * **Shutdown**: dropping a `ScheduleApplier` lets running renders finish. Renders of the same role hold a
//!   lock, so they never overlap, even if different processes start them.

mod drift;
mod fingerprint;
mod images;
mod journal;
mod once;
mod queue;
pub(crate) mod records;
mod renderer;
mod settings;
mod sources;
mod status;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use serde_json::Value;
use sys::calendar::UtcDateTime;
use sys::poller::{EpollInterest, EpollPoller};
use sys::time::MonotonicTime;
use verwalter_model::api::{RoleRenderPhase, RoleStatus};
use verwalter_model::schedule::roles;
use verwalter_model::schedule::roles::roles_for_node;
use verwalter_model::schedule::{ClusterSchedule, canonical};

use self::drift::RenderedFileDriftDetector;
use self::fingerprint::TemplateDigestCache;
use self::images::ImagesAwaitedByRoles;
use self::journal::DeploymentJournal;
use self::queue::{RoleRenderFailure, RoleRenderQueue, RoleRenderedOrRemoved};
use self::records::{AppliedRoleStore, RoleTemplateValuesSnapshot};
use self::renderer::{RendererInvocationOptions, RendererProcess, failure_with_side_effects};
use self::sources::RoleSnapshotSelector;
use self::watch::TemplateDirWatcher;
use crate::builtin_templates::BuiltinTemplate;
use crate::deployment_logs::is_role_name;
use crate::render::VERSION;

pub use journal::deployment_id;
pub use renderer::RendererLaunchMethod;
pub use settings::ScheduleApplierSettings;

/// The template variables of a role (application), by variable name.
pub type RoleTemplateVariables = serde_json::Map<String, Value>;

/// The schedule to apply, with the roles (applications) that the schedule assigns to this node.
#[derive(Debug)]
struct ScheduleToApply {
    schedule: Rc<ClusterSchedule>,
    /// The roles (applications) that are scheduled on this node, each with its template variables.
    scheduled_roles: BTreeMap<String, RoleTemplateVariables>,
    /// The roles (applications) to render, with their template variables. If a role's image has not arrived
    /// on this node yet, the role keeps its previous variables. A new role in that situation is omitted.
    renderable_roles: BTreeMap<String, RoleTemplateVariables>,
    /// The scheduler's output, if the scheduler ran on this node.
    scheduler_output: Option<String>,
}

/// A running task that renders the templates of a role (application), or removes the role from this node.
#[derive(Debug)]
struct RoleRenderTask {
    process: RendererProcess,
    /// The variables from which the role (application) is rendered, or `None` if the role is being removed.
    source: Option<RoleTemplateValuesSnapshot>,
    /// Whether the role was absent from this node before this render.
    is_new: bool,
}

/// Applies schedules on this node by rendering the templates of each scheduled role (application). See the
/// [module documentation](self).
#[derive(Debug)]
pub struct ScheduleApplier {
    settings: ScheduleApplierSettings,
    poller: EpollPoller,
    token: u64,
    watch: TemplateDirWatcher,
    journal: DeploymentJournal,
    records: AppliedRoleStore,
    sources: RoleSnapshotSelector,
    drift: RenderedFileDriftDetector,
    images: ImagesAwaitedByRoles,
    queue: RoleRenderQueue,
    tasks: BTreeMap<String, RoleRenderTask>,
    target: Option<ScheduleToApply>,
    /// Whether the current schedule still has to be written to the deployment logs.
    has_unlogged_schedule: bool,
    /// The IDs of the deployments that are still in progress. A deployment is a batch of template renders
    /// that share one ID in the logs.
    open_deployments: BTreeSet<String>,
}

impl ScheduleApplier {
    /// Creates the applier and loads the list of roles (applications) that are already applied on this node.
    /// `poller` reports `token` when a render process has finished.
    ///
    /// Fails if the log directory or the storage directory is missing or inaccessible. The error names the
    /// directory.
    pub fn new(
        settings: ScheduleApplierSettings,
        poller: &EpollPoller,
        token: u64,
    ) -> io::Result<ScheduleApplier> {
        let with_path = |dir: &PathBuf, e: io::Error| {
            io::Error::new(
                e.kind(),
                format!("cannot use the directory {}: {e}", dir.display()),
            )
        };
        let journal = DeploymentJournal::open(&settings.log_dir, settings.dry_run)
            .map_err(|e| with_path(&settings.log_dir, e))?;
        let records =
            AppliedRoleStore::open(&settings.storage_dir).map_err(|e| with_path(&settings.storage_dir, e))?;
        let known = records.roles().map_err(|e| with_path(&settings.storage_dir, e))?;
        let sources = RoleSnapshotSelector::open(&settings.storage_dir, &known);
        Ok(ScheduleApplier {
            sources: sources.map_err(|e| with_path(&settings.storage_dir, e))?,
            drift: RenderedFileDriftDetector::default(),
            images: ImagesAwaitedByRoles::default(),
            queue: RoleRenderQueue::new(settings.queue_limits, known),
            settings,
            poller: poller.clone(),
            token,
            watch: TemplateDirWatcher::new(poller, token),
            journal,
            records,
            tasks: BTreeMap::new(),
            target: None,
            has_unlogged_schedule: false,
            open_deployments: BTreeSet::new(),
        })
    }

    /// Replaces the schedule to apply. A schedule with an unchanged hash is ignored.
    ///
    /// Running renders continue, and all later renders use the new schedule. `scheduler_output` is written to
    /// the log; it is `None` if the scheduler ran on another node.
    pub fn set_schedule(
        &mut self,
        schedule: Rc<ClusterSchedule>,
        scheduler_output: Option<String>,
        now: MonotonicTime,
    ) {
        let old = self.target.as_ref().map(|order| &order.schedule.stamp().hash);
        if old != Some(&schedule.stamp().hash) {
            let time = UtcDateTime::now().to_string();
            let roles = roles_for_node(schedule.data(), &self.settings.hostname, &time);
            self.set_schedule_with_roles(schedule, roles, scheduler_output, now);
        }
    }

    /// Replaces the schedule to apply, like `set_schedule`, but takes this node's roles (applications) from
    /// the argument `roles`. The caller uses this function when the operator's `query.wasm` module derives
    /// the roles from the schedule.
    pub fn set_schedule_with_roles(
        &mut self,
        schedule: Rc<ClusterSchedule>,
        mut roles: BTreeMap<String, RoleTemplateVariables>,
        scheduler_output: Option<String>,
        now: MonotonicTime,
    ) {
        if let Some(id) = self.settings.machine_id {
            roles.retain(|_, variables| !BuiltinTemplate::is_for_other_installation(variables, id));
        }
        once::mark(&mut roles, schedule.data());
        self.has_unlogged_schedule = true;
        self.target = Some(ScheduleToApply {
            schedule,
            scheduled_roles: roles,
            renderable_roles: BTreeMap::new(),
            scheduler_output,
        });
        self.rescan(now);
    }

    /// Sets the images that this node has not fully received, each with the fraction received. A role
    /// (application) that needs one of these images is not updated until the image is complete.
    pub fn set_incomplete_images(&mut self, images: BTreeMap<String, f64>, now: MonotonicTime) {
        if self.images.set(images) {
            self.rescan(now);
        }
    }

    /// Queues a render of each role (application) whose variables or templates have changed since its last
    /// render. This function also runs automatically one second after the last template change.
    pub fn rescan(&mut self, now: MonotonicTime) {
        let Some(order) = &mut self.target else {
            return;
        };
        order.renderable_roles = self
            .images
            .renderable_roles(&order.scheduled_roles, &self.records);
        let hash = &order.schedule.stamp().hash;
        let templates = order.renderable_roles.values().filter_map(roles::template);
        self.watch
            .set_directories(&self.settings.config_dir.join("templates"), &templates.collect());
        let mut templates = TemplateDigestCache::new(&self.settings.config_dir);
        let fingerprints = self
            .sources
            .update_fingerprints(&order.renderable_roles, &mut templates, hash);
        self.queue.set_goals(fingerprints, now);
    }

    /// Returns two maps from the name of a role (application) to its template variables. The first map has
    /// the variables that the schedule assigns to this node. The second map has the variables in use, which
    /// are the previous ones while a role waits for its image to arrive.
    pub fn roles(&self) -> Option<[&BTreeMap<String, RoleTemplateVariables>; 2]> {
        self.target
            .as_ref()
            .map(|order| [&order.scheduled_roles, &order.renderable_roles])
    }

    /// Renders the templates of all roles (applications) again, as a new batch with its own deployment ID in
    /// the logs.
    pub fn force_render_all(&mut self, now: MonotonicTime) {
        self.queue.force_all(now);
    }

    /// Retries the failed roles without waiting for their backoff, and resets their failure counts.
    pub fn retry_failed(&mut self, now: MonotonicTime) {
        for role in Vec::from_iter(self.failed().map(String::from)) {
            self.queue.force_role(&role, now);
        }
    }

    /// Renders `role` again from the current schedule. Fails if the role is not scheduled on this node.
    pub fn render(&mut self, role: &str, now: MonotonicTime) -> Result<(), String> {
        self.variables(role)?;
        self.sources.clear_restored(role);
        self.rescan(now);
        self.queue.force_role(role, now);
        Ok(())
    }

    /// Rolls `role` back on this node, by rendering it from the most recent earlier variables that differ
    /// from the current ones. The restored variables override the schedule. The override ends when the role's
    /// scheduled variables or templates change, or when the operator requests a render of the role.
    ///
    /// Fails if the role is not scheduled on this node or has no earlier variables.
    pub fn restore_previous(&mut self, role: &str, now: MonotonicTime) -> Result<(), String> {
        let variables = self.variables(role)?.clone();
        let order = self.target.as_ref().ok_or(
            "there is no schedule yet; wait for a leader to compute one, and check `verwalter \
             status` if this persists",
        )?;
        self.sources
            .restore_previous(role, &variables, order.schedule.data())?;
        self.rescan(now);
        self.queue.force_role(role, now);
        Ok(())
    }

    fn variables(&self, role: &str) -> Result<&RoleTemplateVariables, String> {
        let order = self.target.as_ref().ok_or(
            "there is no schedule yet; wait for a leader to compute one, and check `verwalter \
             status` if this persists",
        )?;
        let variables = order.renderable_roles.get(role);
        variables.ok_or_else(|| {
            format!("role {role:?} is not scheduled on this node; `verwalter roles` shows where it runs")
        })
    }

    /// Reaps finished render processes and starts the renders that are due. Also checks for template changes,
    /// and for rendered files that another program has modified.
    pub fn advance(&mut self, now: MonotonicTime) {
        self.journal.retry_if_due(now);
        self.reap(now);
        for role in self.drift.check_if_due(now) {
            log::warn!(
                "role {role:?}: restoring {:?}, which changed outside verwalter; to keep such a change, \
                 make it in the role's template",
                self.drift.changed_files(&role)
            );
            self.queue.force_role(&role, now);
        }
        if self.watch.is_due(now) {
            self.rescan(now);
        }
        if self.has_unlogged_schedule || self.queue.has_unassigned_work(now) {
            self.begin_deployment(now);
        }
        while let Some((role, goal)) = self.queue.start_next(now) {
            self.start(&role, &goal, now);
        }
        self.close_finished_deployments();
    }

    /// Returns the time at which `advance` must be called even if no event occurs.
    pub fn deadline(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let tasks = self.tasks.values().map(|task| task.process.deadline(now));
        tasks
            .chain(self.queue.deadline(now))
            .chain(self.watch.deadline())
            .chain(self.drift.deadline())
            .chain(self.journal.deadline())
            .min()
    }

    /// Returns the roles whose last render or removal failed.
    pub fn failed(&self) -> impl Iterator<Item = &str> {
        let roles = self.queue.roles().iter();
        roles
            .filter(|(_, role)| role.error.is_some())
            .map(|(name, _)| name.as_str())
    }

    /// Returns the error that prevents writing the deployment logs, if any. Such an error does not stop the
    /// schedule from being applied.
    pub fn log_error(&self) -> Option<&str> {
        self.journal.error()
    }

    /// Returns whether every role on this node has been rendered or removed as the schedule requires.
    pub fn is_settled(&self) -> bool {
        self.unapplied().next().is_none()
    }

    /// Returns the roles (applications) that still have to be rendered or removed to match the schedule. The
    /// iterator may yield a role twice.
    pub fn unapplied(&self) -> impl Iterator<Item = &str> {
        let roles = self.queue.roles().iter();
        let busy = roles.filter(|(_, role)| !matches!(role.state(), RoleRenderPhase::Applied));
        busy.map(|(name, _)| name.as_str())
            .chain(self.images.waiting_roles())
    }

    /// Returns whether template files have changed and the applier has not yet checked which roles
    /// (applications) must be rendered again.
    pub fn has_template_changes(&self) -> bool {
        self.watch.deadline().is_some()
    }

    /// Returns the status of all roles on this node, sorted by name. Includes roles that are being removed.
    pub fn status(&self, now: MonotonicTime) -> Vec<RoleStatus> {
        status::role_statuses(self, now)
    }

    /// Starts a new deployment, which is a batch of renders with one ID in the logs. The deployment includes
    /// every role that is due to be rendered or removed.
    fn begin_deployment(&mut self, now: MonotonicTime) {
        let Some(order) = &self.target else {
            return;
        };
        let (deployment, hash) = (deployment_id(), &order.schedule.stamp().hash);
        self.journal.deployment_started(&deployment, hash);
        if std::mem::take(&mut self.has_unlogged_schedule) {
            let changes = Vec::from_iter(roles::changes(order.schedule.data()));
            self.journal
                .new_schedule(&deployment, hash, order.scheduler_output.as_deref(), &changes);
        }
        self.queue.open_deployment(&deployment, now);
        self.open_deployments.insert(deployment);
    }

    /// Closes each deployment (a batch of renders with one ID in the logs) whose renders have all finished.
    fn close_finished_deployments(&mut self) {
        let queue = &self.queue;
        let finished: Vec<String> = self
            .open_deployments
            .iter()
            .filter(|d| !queue.is_open(d))
            .cloned()
            .collect();
        for deployment in finished {
            self.journal.deployment_finished(&deployment, &self.settings.logs);
            self.open_deployments.remove(&deployment);
        }
    }

    fn start(&mut self, role: &str, goal: &RoleRenderedOrRemoved, now: MonotonicTime) {
        let is_removal = *goal == RoleRenderedOrRemoved::Removed;
        if is_removal && !self.records.contains(role) {
            // The operator has deleted the role's on-disk record. The role then counts as removed, and its
            // cleanup commands do not run.
            return self.finish_role(role, Ok(()), now);
        }
        match self.spawn_task(role, is_removal, now) {
            Ok(task) => {
                self.drift.unwatch(role);
                if is_removal {
                    // Before this role (application) is removed, check all rendered files for changes. Any
                    // change that is found afterwards can then be attributed to the removal.
                    self.drift.check_now();
                }
                self.tasks.insert(role.to_string(), task);
            }
            Err(message) => {
                let is_touched = is_role_name(role) && self.records.contains(role);
                self.finish_role(
                    role,
                    Err(RoleRenderFailure {
                        message,
                        may_have_side_effects: is_touched,
                    }),
                    now,
                );
            }
        }
    }

    /// Starts the process that renders or removes `role`. If this function returns an error, no process has
    /// been started.
    fn spawn_task(
        &mut self,
        role: &str,
        is_removal: bool,
        now: MonotonicTime,
    ) -> Result<RoleRenderTask, String> {
        if !is_role_name(role) {
            return Err(format!("invalid role name {role:?}; rename it in the scheduler"));
        }
        let order = self.target.as_ref().ok_or("there is no schedule")?;
        let full_schedule = Rc::clone(&order.schedule);
        let schedule = full_schedule.data();
        let source = match order.renderable_roles.get(role) {
            Some(variables) if !is_removal => self.sources.input_for(role, variables, schedule),
            _ => RoleTemplateValuesSnapshot {
                variables: self.records.variables(role)?,
                full_schedule: None,
            },
        };
        let is_new = !self.records.contains(role);
        let mut purpose = RendererInvocationOptions {
            is_removal,
            unfinished: false,
            is_builtin: BuiltinTemplate::selected_by(&source.variables).is_some(),
        };
        if !self.settings.dry_run {
            if is_new {
                let saved = self.records.save(role, &source.variables);
                saved.map_err(|e| self.record_write_error(role, &e))?;
            }
            purpose.unfinished = self.sources.begin_render(role);
        }
        let input = self.renderer_input(role, &source, &full_schedule)?;
        let work = RendererProcess::start(&self.settings, &input, purpose, now);
        let work = work.map_err(|e| {
            format!(
                "cannot start verwalter_render: {e}; the role is not applied, so check that verwalter is \
             installed completely"
            )
        })?;
        if let Some(Err(e)) = work
            .fd()
            .map(|fd| self.poller.add(fd, self.token, EpollInterest::Read))
        {
            log::warn!(
                "cannot watch the process that applies a role (verwalter_render): {e}; its result may \
                 be noticed late, so check the limits on open files and memory"
            );
        }
        Ok(RoleRenderTask {
            process: work,
            source: (!is_removal).then_some(source),
            is_new,
        })
    }

    /// Builds the JSON input for the `verwalter_render` process: the template variables of `role`, the
    /// variables that the daemon adds, and the full schedule. Everything except the full schedule is logged.
    fn renderer_input(
        &mut self,
        role: &str,
        source: &RoleTemplateValuesSnapshot,
        schedule: &ClusterSchedule,
    ) -> Result<Vec<u8>, String> {
        let mut variables = source.variables.clone();
        variables.remove("full_schedule");
        let (deployment, time) = (self.deployment_of(role), UtcDateTime::now().to_string());
        for (name, value) in [
            ("role", role),
            ("deployment_id", &deployment),
            ("verwalter_version", VERSION),
            ("timestamp", &time),
        ] {
            variables.insert(name.into(), value.into());
        }
        self.journal.role_started(&deployment, role, &variables);
        let restored_schedule = source.full_schedule.as_ref().map(canonical::to_json);
        let mut input = canonical::to_json(&variables);
        // The built-in templates do not read the schedule, which grows with every application.
        if BuiltinTemplate::selected_by(&variables).is_some() {
            return Ok(input.into_bytes());
        }
        // Append one more field to the serialized JSON object by replacing its closing brace with a comma.
        // This is valid because the object is never empty: it always contains `role`.
        input.pop();
        input.push_str(",\"full_schedule\":");
        input.push_str(restored_schedule.as_deref().unwrap_or(schedule.text()));
        input.push('}');
        Ok(input.into_bytes())
    }

    fn reap(&mut self, now: MonotonicTime) {
        let mut finished = Vec::new();
        for (role, task) in &mut self.tasks {
            finished.extend(task.process.poll(now).map(|result| (role.clone(), result)));
        }
        for (role, result) in finished {
            let task = self.tasks.remove(&role);
            if let Some(fd) = task.as_ref().and_then(|task| task.process.fd()) {
                // Remove the file descriptor from epoll explicitly. Closing the descriptor would not
                // unregister it if a child process still has a copy.
                let _ = self.poller.remove(fd);
            }
            let is_removal = task.as_ref().is_some_and(|task| task.source.is_none());
            let (mut result, files) = match result {
                Ok(files) => (Ok(()), files),
                Err(failure) => (Err(failure), Vec::new()),
            };
            let files = if is_removal { Vec::new() } else { files };
            self.drift.watch(&role, files, now);
            if let Some(task) = task.filter(|_| !self.settings.dry_run) {
                if let Err(e) = self.update_records(&role, &task, &result) {
                    result = result.and(Err(failure_with_side_effects(self.record_write_error(&role, &e))));
                }
                if let (None, Err(failure)) = (&task.source, &mut result) {
                    let file = self.records.file(&role);
                    let hint = format!(" (to skip the cleanup of this role, remove {})", file.display());
                    failure.message.push_str(&hint);
                }
            }
            let was_removed = is_removal && result.is_ok();
            self.finish_role(&role, result, now);
            if was_removed {
                self.repair_after_removal(&role, now);
            }
        }
    }

    /// Renders the remaining roles (applications) again if the cleanup of the role `removed` has changed
    /// their files.
    ///
    /// This happens when a role is renamed. The old and the new role use the same files, and the old role is
    /// removed after the new role is rendered.
    fn repair_after_removal(&mut self, removed: &str, now: MonotonicTime) {
        for role in self.drift.check_now() {
            log::warn!(
                "role {role:?}: rendering again because the removal of {removed:?} changed files \
                 that both roles wrote; this restores the files of {role:?}, so no action is needed"
            );
            self.queue.force_role(&role, now);
        }
    }

    fn finish_role(&mut self, role: &str, result: Result<(), RoleRenderFailure>, now: MonotonicTime) {
        if is_role_name(role) {
            self.journal
                .role_finished(&self.deployment_of(role), role, &result);
        }
        // A failed role is retried indefinitely, so only its first failure and its recovery are logged.
        let was_failing = self
            .queue
            .roles()
            .get(role)
            .is_some_and(|role| role.error.is_some());
        match &result {
            Err(failure) if !was_failing => {
                log::warn!("role {role:?} failed: {}", failure.message);
            }
            Ok(()) if was_failing => log::info!("role {role:?} no longer fails"),
            _ => {}
        }
        self.queue.finish(role, result, now);
    }

    /// Updates the on-disk record of `role` after a render or removal. The record is needed to remove the
    /// role later, so it must exist as long as any file of the role may exist.
    fn update_records(
        &mut self,
        role: &str,
        task: &RoleRenderTask,
        result: &Result<(), RoleRenderFailure>,
    ) -> io::Result<()> {
        match (&task.source, result) {
            (Some(source), Ok(())) => self.sources.record_applied(role, source),
            (None, Ok(())) => self.sources.remove(role),
            _ => {}
        }
        let is_touched = result
            .as_ref()
            .map_or_else(|failure| failure.may_have_side_effects, |()| true);
        match &task.source {
            Some(source) if is_touched => self.records.save(role, &source.variables),
            Some(_) if task.is_new => self.records.remove(role),
            None if result.is_ok() => self.records.remove(role),
            _ => Ok(()),
        }
    }

    fn record_write_error(&self, role: &str, error: &io::Error) -> String {
        let file = self.records.file(role);
        format!(
            "cannot write {}: {error}; without this file, the role cannot be removed later",
            file.display()
        )
    }

    fn deployment_of(&self, role: &str) -> String {
        let role = self.queue.roles().get(role);
        role.and_then(|role| role.deployment.clone()).unwrap_or_default()
    }
}
