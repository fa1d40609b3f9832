//! Applies a schedule on this node. Each role is rendered by its own `verwalter_render` process. A few of
//! these run at a time while the daemon's event loop continues.
//!
//! Running renders register their file descriptors with the loop's [`Poller`], all under one token. The loop
//! wakes up for that token and at `ScheduleApplier::deadline`, and calls `ScheduleApplier::advance` in every
//! iteration. Nothing here blocks for longer than it takes to write a log line or a small file. `now` is
//! always [`monotonic::millis`](crate::sys::monotonic::millis).
//!
//! ```no_run
//! use std::rc::Rc;
//! use orchestration::sys::monotonic::millis;
//! use orchestration::sys::poller::{Events, Poller};
//! use orchestration::verwalter::apply::{ApplySettings, ScheduleApplier};
//! use orchestration::verwalter::schedule::Schedule;
//!
//! # fn newest_schedule() -> Option<Rc<Schedule>> { None }
//! # fn main() -> std::io::Result<()> {
//! let settings = ApplySettings::new("alpha", "/etc/verwalter", "/var/log/verwalter", "/var/lib/verwalter");
//! let (poller, mut events) = (Poller::new()?, Events::new());
//! // Loads the roles that the previous daemon applied. 5 is the poller token.
//! let mut applier = ScheduleApplier::new(settings, &poller, 5)?;
//! loop {
//!     // The schedule comes from the local scheduler, or is confirmed by the leader.
//!     if let Some(schedule) = newest_schedule() {
//!         applier.set_schedule(schedule, None, millis());
//!     }
//!     applier.advance(millis());                  // starts and reaps renders, writes logs
//!     let status = applier.status(millis());      // one entry per role, for the HTTP API
//!     let errors = applier.failed().count();      // for pongs and `failed_roles`
//!     poller.wait(&mut events, applier.deadline(millis()))?;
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
mod records;
mod settings;
mod sources;
mod status;
#[cfg(test)]
mod tests;
mod watch;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use serde_json::Value;

use self::drift::Drift;
use self::fingerprint::Templates;
use self::images::Images;
use self::journal::Journal;
use self::queue::{Failure, Goal, Queue, State};
use self::records::{Memory, Source};
use self::sources::Sources;
use self::watch::TemplateWatch;
use self::work::{touched, Purpose, Work};
use super::logs::is_role_name;
use super::render::VERSION;
use super::roles::of_node;
use super::schedule::{canonical, Schedule};
use crate::sys::calendar::Date;
use crate::sys::poller::{Interest, Poller};

pub use journal::deployment_id;
pub use queue::State as RenderState;
pub use settings::Settings;
pub use status::RoleStatus;
pub use work::Program;

/// The template variables of a role, by name.
pub type Variables = serde_json::Map<String, Value>;

/// The schedule to apply, with the roles that it assigns to this node.
#[derive(Debug)]
struct Order {
    schedule: Rc<Schedule>,
    /// The roles that are scheduled on this node, with their merged variables.
    asked: BTreeMap<String, Variables>,
    /// The roles to render. A role that waits for an image keeps its previous variables, or is omitted if it
    /// is new.
    roles: BTreeMap<String, Variables>,
    /// The scheduler's output, if the scheduler ran on this node.
    printed: Option<String>,
}

/// A render or removal of a role that is in progress.
#[derive(Debug)]
struct Task {
    work: Work,
    /// The input of the render, or `None` if the role is being removed.
    source: Option<Source>,
    /// Whether the role was absent from this node before this render.
    is_new: bool,
}

/// Applies schedules on this node by rendering their roles. See the [module documentation](self).
#[derive(Debug)]
pub struct Apply {
    settings: Settings,
    poller: Poller,
    token: u64,
    watch: TemplateWatch,
    journal: Journal,
    memory: Memory,
    sources: Sources,
    drift: Drift,
    images: Images,
    queue: Queue,
    tasks: BTreeMap<String, Task>,
    order: Option<Order>,
    /// Whether the current schedule still has to be written to the deployment logs.
    is_news: bool,
    /// The IDs of unfinished deployments.
    open: BTreeSet<String>,
}

impl Apply {
    /// Loads the roles that are already applied. `poller` reports `token` when a render has finished.
    ///
    /// Fails if the log directory or the storage directory is missing or inaccessible. The error names the
    /// directory.
    pub fn new(settings: Settings, poller: &Poller, token: u64) -> io::Result<Apply> {
        let about =
            |folder: &PathBuf, e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", folder.display()));
        let journal =
            Journal::open(&settings.log_dir, settings.dry_run).map_err(|e| about(&settings.log_dir, e))?;
        let memory = Memory::open(&settings.storage_dir).map_err(|e| about(&settings.storage_dir, e))?;
        let known = memory.roles().map_err(|e| about(&settings.storage_dir, e))?;
        let sources = Sources::open(&settings.storage_dir, &known);
        Ok(Apply {
            sources: sources.map_err(|e| about(&settings.storage_dir, e))?,
            drift: Drift::default(),
            images: Images::default(),
            queue: Queue::new(settings.pace, known),
            settings,
            poller: poller.clone(),
            token,
            watch: TemplateWatch::new(poller, token),
            journal,
            memory,
            tasks: BTreeMap::new(),
            order: None,
            is_news: false,
            open: BTreeSet::new(),
        })
    }

    /// Replaces the schedule to apply. A schedule with an unchanged hash is ignored.
    ///
    /// Running renders continue, and all later renders use the new schedule. `scheduler_output` is written to
    /// the log; it is `None` if the scheduler ran on another node.
    pub fn adopt(&mut self, schedule: Rc<Schedule>, printed: Option<String>, now: u64) {
        let roles = of_node(schedule.data(), &self.settings.hostname, &Date::now().to_string());
        let old = self.order.as_ref().map(|order| &order.schedule.stamp().hash);
        if old != Some(&schedule.stamp().hash) {
            self.adopt_roles(schedule, roles, printed, now);
        }
    }

    /// Replaces the schedule to apply, like `set_schedule`, but with the roles that the query module has
    /// selected.
    pub fn adopt_roles(
        &mut self,
        schedule: Rc<Schedule>,
        mut roles: BTreeMap<String, Variables>,
        printed: Option<String>,
        now: u64,
    ) {
        once::mark(&mut roles, schedule.data());
        self.is_news = true;
        self.order = Some(Order {
            schedule,
            asked: roles,
            roles: BTreeMap::new(),
            printed,
        });
        self.look_again(now);
    }

    /// Sets the images that this node has not fully received, each with the fraction received. Roles that
    /// need one of these images wait for it.
    pub fn set_incomplete(&mut self, images: BTreeMap<String, f64>, now: u64) {
        if self.images.set(images) {
            self.look_again(now);
        }
    }

    /// Compares all roles with their current variables and templates, and queues the changed roles. This also
    /// runs automatically one second after the last template change.
    pub fn look_again(&mut self, now: u64) {
        let Some(order) = &mut self.order else {
            return;
        };
        order.roles = self.images.possible(&order.asked, &self.memory);
        let hash = &order.schedule.stamp().hash;
        let templates = order
            .roles
            .values()
            .filter_map(|role| role.get("template")?.as_str());
        self.watch
            .renew(&self.settings.config_dir.join("templates"), &templates.collect());
        let mut templates = Templates::new(&self.settings.config_dir);
        let wanted = self.sources.survey(&order.roles, &mut templates, hash);
        self.queue.want(wanted, now);
    }

    /// Returns two sets of variables for this node's roles: the scheduled variables and the ones actually in
    /// use.
    pub fn roles(&self) -> Option<[&BTreeMap<String, Variables>; 2]> {
        self.order.as_ref().map(|order| [&order.asked, &order.roles])
    }

    /// Renders all roles again, in a new deployment.
    pub fn force(&mut self, now: u64) {
        self.queue.force(now);
    }

    /// Renders `role` again from the current schedule. Fails if the role is not scheduled on this node.
    pub fn render(&mut self, role: &str, now: u64) -> Result<(), String> {
        self.variables(role)?;
        self.sources.release(role);
        self.look_again(now);
        self.queue.force_role(role, now);
        Ok(())
    }

    /// Restores the most recent state of `role` that differs from the current state. The restored state stays
    /// until the role's scheduled variables or templates change, or until the operator requests a render of
    /// the role.
    ///
    /// Fails if the role is not scheduled on this node or has no previous state.
    pub fn put_back(&mut self, role: &str, now: u64) -> Result<(), String> {
        let variables = self.variables(role)?.clone();
        let order = self.order.as_ref().ok_or("there is no schedule yet")?;
        self.sources.put_back(role, &variables, order.schedule.data())?;
        self.look_again(now);
        self.queue.force_role(role, now);
        Ok(())
    }

    fn variables(&self, role: &str) -> Result<&Variables, String> {
        let order = self.order.as_ref().ok_or("there is no schedule yet")?;
        let variables = order.roles.get(role);
        variables.ok_or_else(|| {
            format!("role {role:?} is not scheduled on this node; `verwalter roles` shows where it runs")
        })
    }

    /// Reaps finished renders, checks for drift and template changes, and starts the renders that are due.
    pub fn advance(&mut self, now: u64) {
        self.journal.try_again(now);
        self.reap(now);
        for role in self.drift.look(now) {
            log::warn!(
                "role {role:?}: restoring {:?}, which changed outside verwalter",
                self.drift.changed(&role)
            );
            self.queue.force_role(&role, now);
        }
        if self.watch.is_due(now) {
            self.look_again(now);
        }
        if self.is_news || self.queue.has_new(now) {
            self.begin(now);
        }
        while let Some((role, goal)) = self.queue.start(now) {
            self.start(&role, &goal, now);
        }
        self.finish();
    }

    /// Returns the time in milliseconds at which `advance` must be called even if no event occurs.
    pub fn deadline(&self, now: u64) -> Option<u64> {
        let tasks = self.tasks.values().map(|task| task.work.deadline(now));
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

    /// Returns the error that prevents writing the deployment logs. Roles are applied regardless.
    pub fn log_error(&self) -> Option<&str> {
        self.journal.error()
    }

    /// Returns whether all roles match the schedule.
    pub fn is_settled(&self) -> bool {
        self.unapplied().next().is_none()
    }

    /// Returns the roles that do not match the schedule yet. A role may appear twice.
    pub fn unapplied(&self) -> impl Iterator<Item = &str> {
        let roles = self.queue.roles().iter();
        let busy = roles.filter(|(_, role)| !matches!(role.state(), State::Applied));
        busy.map(|(name, _)| name.as_str())
            .chain(self.images.waiting_roles())
    }

    /// Returns whether templates have changed and the roles have not been compared with them yet.
    pub fn has_template_changes(&self) -> bool {
        self.watch.deadline().is_some()
    }

    /// Returns the status of all roles on this node, sorted by name. Includes roles that are being removed.
    pub fn status(&self, now: u64) -> Vec<RoleStatus> {
        status::of(self, now)
    }

    /// Opens a deployment that covers all roles that are due.
    fn begin(&mut self, now: u64) {
        let Some(order) = &self.order else {
            return;
        };
        let (deployment, hash) = (deployment_id(), &order.schedule.stamp().hash);
        self.journal.begin(&deployment, hash);
        if std::mem::take(&mut self.is_news) {
            let changes = order.schedule.data().get("changes").and_then(Value::as_array);
            let changes: Vec<&str> = changes.into_iter().flatten().filter_map(Value::as_str).collect();
            self.journal
                .news(&deployment, hash, order.printed.as_deref(), &changes);
        }
        self.queue.open(&deployment, now);
        self.open.insert(deployment);
    }

    /// Closes the deployments whose renders have all finished.
    fn finish(&mut self) {
        let queue = &self.queue;
        let over: Vec<String> = self.open.iter().filter(|d| !queue.is_open(d)).cloned().collect();
        for deployment in over {
            self.journal.end(&deployment, &self.settings.logs);
            self.open.remove(&deployment);
        }
    }

    fn start(&mut self, role: &str, goal: &Goal, now: u64) {
        let removes = *goal == Goal::Removed;
        if removes && !self.memory.has(role) {
            // The operator has deleted the role's record, which skips the cleanup.
            return self.ended(role, Ok(()), now);
        }
        match self.task(role, removes, now) {
            Ok(task) => {
                self.drift.forget(role);
                if removes {
                    // Record the current drift, so that later changes can be attributed to this removal.
                    self.drift.look_now();
                }
                self.tasks.insert(role.to_string(), task);
            }
            Err(message) => {
                let is_touched = is_role_name(role) && self.memory.has(role);
                self.ended(role, Err(Failure { message, is_touched }), now);
            }
        }
    }

    /// Starts the render or removal of `role`. If this fails, no process has been started.
    fn task(&mut self, role: &str, removes: bool, now: u64) -> Result<Task, String> {
        if !is_role_name(role) {
            return Err(format!("invalid role name {role:?}; rename it in the scheduler"));
        }
        let order = self.order.as_ref().ok_or("there is no schedule")?;
        let whole = Rc::clone(&order.schedule);
        let schedule = whole.data();
        let source = match order.roles.get(role) {
            Some(variables) if !removes => self.sources.of(role, variables, schedule),
            _ => Source {
                variables: self.memory.variables(role)?,
                full_schedule: None,
            },
        };
        let is_new = !self.memory.has(role);
        let mut purpose = Purpose {
            removes,
            unfinished: false,
        };
        if !self.settings.dry_run {
            if is_new {
                let kept = self.memory.keep(role, &source.variables);
                kept.map_err(|e| self.not_kept(role, &e))?;
            }
            purpose.unfinished = self.sources.begin(role);
        }
        let input = self.input(role, &source, &whole)?;
        let work = Work::start(&self.settings, &input, purpose, now);
        let work = work.map_err(|e| {
            format!(
                "cannot start verwalter_render: {e}; the role is not applied, so check that verwalter is \
             installed completely"
            )
        })?;
        if let Some(Err(e)) = work
            .fd()
            .map(|fd| self.poller.add(fd, self.token, Interest::Read))
        {
            log::warn!(
                "cannot watch the process that applies a role (verwalter_render): {e}; its result may \
                 be noticed late, so check the limits on open files and memory"
            );
        }
        Ok(Task {
            work,
            source: (!removes).then_some(source),
            is_new,
        })
    }

    /// Builds the renderer's JSON input: the role's variables, the variables that the daemon adds, and the
    /// full schedule. Everything except the full schedule is logged.
    fn input(&mut self, role: &str, source: &Source, schedule: &Schedule) -> Result<Vec<u8>, String> {
        let mut variables = source.variables.clone();
        variables.remove("full_schedule");
        let (deployment, time) = (self.deployment(role), Date::now().to_string());
        for (name, value) in [
            ("role", role),
            ("deployment_id", &deployment),
            ("verwalter_version", VERSION),
            ("timestamp", &time),
        ] {
            variables.insert(name.into(), value.into());
        }
        self.journal.role(&deployment, role, &variables);
        let held = source.full_schedule.as_ref().map(canonical::text);
        let mut input = canonical::text(&variables);
        // The object always contains `role`, so a comma can replace its closing brace.
        input.pop();
        input.push_str(",\"full_schedule\":");
        input.push_str(held.as_deref().unwrap_or(schedule.text()));
        input.push('}');
        Ok(input.into_bytes())
    }

    fn reap(&mut self, now: u64) {
        let mut ended = Vec::new();
        for (role, task) in &mut self.tasks {
            ended.extend(task.work.look(now).map(|result| (role.clone(), result)));
        }
        for (role, result) in ended {
            let task = self.tasks.remove(&role);
            if let Some(fd) = task.as_ref().and_then(|task| task.work.fd()) {
                // Closing the descriptor would not unregister it if a child process still has a copy.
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
                if let Err(e) = self.remember(&role, &task, &result) {
                    result = result.and(Err(touched(self.not_kept(&role, &e))));
                }
                if let (None, Err(failure)) = (&task.source, &mut result) {
                    let file = self.memory.file(&role);
                    let hint = format!(" (to skip the cleanup of this role, remove {})", file.display());
                    failure.message.push_str(&hint);
                }
            }
            let is_gone = is_removal && result.is_ok();
            self.ended(&role, result, now);
            if is_gone {
                self.set_right_after(&role, now);
            }
        }
    }

    /// Renders the roles whose files were changed by the removal of the role `removed`. This happens when a
    /// role is renamed: both names use the same files, and the old name is removed after the new one is
    /// rendered.
    fn set_right_after(&mut self, removed: &str, now: u64) {
        for role in self.drift.look_now() {
            log::warn!("role {role:?}: rendering again because the removal of {removed:?} changed its files");
            self.queue.force_role(&role, now);
        }
    }

    fn ended(&mut self, role: &str, result: Result<(), Failure>, now: u64) {
        if is_role_name(role) {
            self.journal.role_ended(&self.deployment(role), role, &result);
        }
        self.queue.ended(role, result, now);
    }

    /// Updates the on-disk record of `role` after a render or removal, so that the record covers every file
    /// that may exist.
    fn remember(&mut self, role: &str, task: &Task, result: &Result<(), Failure>) -> io::Result<()> {
        match (&task.source, result) {
            (Some(source), Ok(())) => self.sources.applied(role, source),
            (None, Ok(())) => self.sources.forget(role),
            _ => {}
        }
        let is_touched = result
            .as_ref()
            .map_or_else(|failure| failure.is_touched, |()| true);
        match &task.source {
            Some(source) if is_touched => self.memory.keep(role, &source.variables),
            Some(_) if task.is_new => self.memory.forget(role),
            None if result.is_ok() => self.memory.forget(role),
            _ => Ok(()),
        }
    }

    fn not_kept(&self, role: &str, error: &io::Error) -> String {
        let file = self.memory.file(role);
        format!(
            "cannot write {}: {error}; without this file, the role cannot be removed later",
            file.display()
        )
    }

    fn deployment(&self, role: &str) -> String {
        let role = self.queue.roles().get(role);
        role.and_then(|role| role.deployment.clone()).unwrap_or_default()
    }
}
