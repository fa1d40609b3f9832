//! Applying a schedule on this machine: each role is rendered by a `verwalter_render` of its own, a few at a
//! time, while the daemon's loop goes on.
//!
//! What is at work adds its descriptors to the loop's [`Poller`], all with one token. The loop wakes up for
//! that token and at [`Apply::deadline`], and calls [`Apply::advance`] in every turn.
//! Nothing here blocks longer than writing a log line or a small file. `now` is always
//! [`monotonic::millis`](crate::sys::monotonic::millis).
//!
//! ```no_run
//! use std::rc::Rc;
//! use orchestration::sys::monotonic::millis;
//! use orchestration::sys::poller::{Events, Poller};
//! use orchestration::verwalter::apply::{Apply, Settings};
//! use orchestration::verwalter::schedule::Schedule;
//!
//! # fn newest_schedule() -> Option<Rc<Schedule>> { None }
//! # fn main() -> std::io::Result<()> {
//! let settings = Settings::new("alpha", "/etc/verwalter", "/var/log/verwalter", "/var/lib/verwalter");
//! let (poller, mut events) = (Poller::new()?, Events::new());
//! let mut apply = Apply::new(settings, &poller, 5)?;      // knows what the last daemon applied; 5 is the token
//! loop {
//!     if let Some(schedule) = newest_schedule() {         // from the scheduler here, or confirmed from the leader
//!         apply.adopt(schedule, None, millis());
//!     }
//!     apply.advance(millis());                            // starts, reaps, logs
//!     let status = apply.status(millis());                // for the HTTP interface: one entry a role
//!     let errors = apply.failed().count();                // for pongs and `failed_roles`
//!     poller.wait(&mut events, apply.deadline(millis()))?;    // or an earlier deadline of the loop
//! }
//! # }
//! ```
//!
//! * **What is rendered**: roles whose variables or templates changed since they were last rendered by this
//!   process, so that each is rendered once after a start. Where a template mentions `full_schedule`, the
//!   whole schedule counts as its variable. Changed templates are noticed by themselves; [`Apply::force`] is
//!   for the operator's button.
//! * **Failures** are repeated after 5 s, 10 s, … 5 min, while other roles go on. Nothing is rolled back.
//! * **Removal**: a role that is no longer in the schedule of this machine is rendered a last time with
//!   `--remove`: lists and objects among its last variables are empty, `removed` is true, and where a render
//!   file has `on-remove` commands they run instead of `commands`. Its variables are in `records`, so that
//!   this also happens if no daemon ran meanwhile.
//! * **Drift**: files that a rendering has written are looked at once a minute. What others have changed is
//!   in the status, and is set right where the render file has `correct-drift`.
//! * **An earlier state**: what a role was rendered from is kept, and can be [put back](Apply::put_back).
//! * **End**: dropping an [`Apply`] lets renderings finish by themselves.
//!   Renderings of one role never overlap, whichever process starts them: they hold a lock.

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

/// Variables of a role, by name.
pub type Variables = serde_json::Map<String, Value>;

/// What is to be applied here.
#[derive(Debug)]
struct Order {
    schedule: Rc<Schedule>,
    /// Roles of this machine with their merged variables.
    asked: BTreeMap<String, Variables>,
    /// The same as far as their images are here.
    roles: BTreeMap<String, Variables>,
    /// What the scheduler printed, where it ran.
    printed: Option<String>,
}

/// A role at work.
#[derive(Debug)]
struct Task {
    work: Work,
    /// What it is rendered from; `None`: it is removed.
    source: Option<Source>,
    /// Nothing of the role was on this machine before.
    is_new: bool,
}

/// Applies schedules; see the [module](self).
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
    /// The schedule is not in the logs yet.
    is_news: bool,
    /// Deployments that are not over.
    open: BTreeSet<String>,
}

impl Apply {
    /// Reads what is applied already. `poller` tells `token` when something has ended.
    ///
    /// Errors name the folder for logs or the one for storage: missing, or not ours.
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

    /// Takes a schedule that is in force, in place of the one before; one with the same hash changes nothing.
    /// What is at work goes on, and the newest schedule counts for the rest.
    /// `printed` is for the log: what the scheduler printed, if it ran here.
    pub fn adopt(&mut self, schedule: Rc<Schedule>, printed: Option<String>, now: u64) {
        let roles = of_node(schedule.data(), &self.settings.hostname, &Date::now().to_string());
        let old = self.order.as_ref().map(|order| &order.schedule.stamp().hash);
        if old != Some(&schedule.stamp().hash) {
            self.adopt_roles(schedule, roles, printed, now);
        }
    }

    /// The same with roles that the query module has found in the schedule.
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

    /// Images that are not complete on this machine, with how much of them is here: roles that need one of them wait.
    pub fn set_incomplete(&mut self, images: BTreeMap<String, f64>, now: u64) {
        if self.images.set(images) {
            self.look_again(now);
        }
    }

    /// Looks for templates that have changed. This also happens by itself, a second after the last change.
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

    /// The variables that the schedule has for the roles of this machine, and those that are in force.
    pub fn roles(&self) -> Option<[&BTreeMap<String, Variables>; 2]> {
        self.order.as_ref().map(|order| [&order.asked, &order.roles])
    }

    /// Renders all roles once more, in a new deployment.
    pub fn force(&mut self, now: u64) {
        self.queue.force(now);
    }

    /// Renders one role once more, as the schedule wants it. Errors: this machine has no such role.
    pub fn render(&mut self, role: &str, now: u64) -> Result<(), String> {
        self.variables(role)?;
        self.sources.release(role);
        self.look_again(now);
        self.queue.force_role(role, now);
        Ok(())
    }

    /// Puts the last state of a role back that is another one than the present; it holds until the schedule
    /// has new variables for the role, its templates change, or it is [rendered](Apply::render) at the
    /// operator's wish.
    ///
    /// Errors: this machine has no such role, or no other state of it.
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

    /// Does what is to be done now.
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

    /// When [`Apply::advance`] has something to do even if nothing happens, ms; `None`: never.
    pub fn deadline(&self, now: u64) -> Option<u64> {
        let tasks = self.tasks.values().map(|task| task.work.deadline(now));
        tasks
            .chain(self.queue.deadline(now))
            .chain(self.watch.deadline())
            .chain(self.drift.deadline())
            .chain(self.journal.deadline())
            .min()
    }

    /// Roles whose last rendering or removal failed.
    pub fn failed(&self) -> impl Iterator<Item = &str> {
        let roles = self.queue.roles().iter();
        roles
            .filter(|(_, role)| role.error.is_some())
            .map(|(name, _)| name.as_str())
    }

    /// Why the logs are not written. That stops nothing.
    pub fn log_error(&self) -> Option<&str> {
        self.journal.error()
    }

    /// Everything is as the schedule wants it.
    pub fn is_settled(&self) -> bool {
        self.unapplied().next().is_none()
    }

    /// Returns the roles that are not yet as the schedule wants them. A role may appear twice.
    pub fn unapplied(&self) -> impl Iterator<Item = &str> {
        let roles = self.queue.roles().iter();
        let busy = roles.filter(|(_, role)| !matches!(role.state(), State::Applied));
        busy.map(|(name, _)| name.as_str())
            .chain(self.images.waiting_roles())
    }

    /// Whether templates have changed and the roles have not been compared with them yet.
    pub fn has_template_changes(&self) -> bool {
        self.watch.deadline().is_some()
    }

    /// All roles of this machine, those included that are being removed, in the order of names.
    pub fn status(&self, now: u64) -> Vec<RoleStatus> {
        status::of(self, now)
    }

    /// Opens a deployment with all that is to be done now.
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

    /// Closes deployments that have nothing left to do.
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
            // The operator took care of it.
            return self.ended(role, Ok(()), now);
        }
        match self.task(role, removes, now) {
            Ok(task) => {
                self.drift.forget(role);
                if removes {
                    // What changes from now on may be its doing.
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

    /// Errors: nothing was started, for this reason.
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

    /// What the renderer gets: the variables with what the daemon adds, which are logged, and the whole
    /// schedule.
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
        // There is a variable at least, the role.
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
                // It goes by itself when it is closed, unless a child has a copy.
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

    /// A role that was renamed has the files of its old name, which was taken down after it.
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

    /// Keeps on disk what may be there of a role after it was worked on.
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
