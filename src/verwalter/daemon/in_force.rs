//! Applies the most recently confirmed schedule on this node: saves it to disk and renders its roles.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use serde_json::Value;

use super::flags::Options;
use super::query_module::{Found, QueryModule, Roles};
use crate::http::{Id, Response};
use crate::sys::calendar::Date;
use crate::sys::poller::Poller;
use crate::verwalter::apply::{Apply, Program, RoleStatus, Settings, Variables};
use crate::verwalter::instances::roles::{PartialSchedule, RoleProgress};
use crate::verwalter::roles;
use crate::verwalter::schedule::{backup, disk, Schedule};

/// Delay before retrying to save a schedule.
const SAVE_AGAIN: u64 = 5000;
/// Delay before retrying a schedule for which `query.wasm` returned no roles. The module may have been
/// replaced by then.
const ASK_AGAIN: u64 = 30_000;

/// Applies schedules on this node.
pub struct InForce {
    apply: Apply,
    hostname: String,
    storage: PathBuf,
    dry_run: bool,
    /// Hash of the active schedule.
    hash: Option<String>,
    /// A schedule, with its scheduler log, that waits for the next iteration of the event loop. Parsing and
    /// saving several megabytes in one iteration would delay a heartbeat.
    adopted: Option<(Rc<Schedule>, Option<String>)>,
    /// Whether the set of locally complete images is known. No new schedule is applied before that.
    knows_images: bool,
    unsaved: Option<Unsaved>,
    query_module: QueryModule,
    /// The result of `query.wasm` for the active schedule. `None` if there is no query module.
    found: Option<Result<Roles, String>>,
    /// Time at which a failed `query.wasm` is retried, in monotonic milliseconds.
    ask_again: Option<u64>,
}

/// A schedule that could not be saved to disk.
struct Unsaved {
    schedule: Rc<Schedule>,
    why: String,
    /// Time of the next attempt to save the schedule.
    again: u64,
}

impl InForce {
    /// Creates the manager. If a required directory is missing, the error names it.
    pub fn new(options: &Options, poller: &Poller, token: u64) -> Result<InForce, String> {
        let usual = Settings::new(
            &options.hostname,
            &options.config,
            &options.logs,
            &options.storage,
        );
        let settings = Settings {
            program: if options.sudo { Program::Sudo } else { Program::Own },
            dry_run: options.dry_run,
            limit: options.limit.unwrap_or(usual.limit),
            ..usual
        };
        Ok(InForce {
            apply: Apply::new(settings, poller, token).map_err(|e| e.to_string())?,
            hostname: options.hostname.clone(),
            storage: options.storage.clone(),
            dry_run: options.dry_run,
            hash: None,
            adopted: None,
            knows_images: false,
            unsaved: None,
            query_module: QueryModule::new(&options.config, &options.hostname, poller, token),
            found: None,
            ask_again: None,
        })
    }

    /// Queues `schedule` to be applied by the next call to `turn`, unless it is already active.
    ///
    /// `scheduler_log` is the scheduler's output if the scheduler ran on this node.
    pub fn adopt(&mut self, schedule: &Rc<Schedule>, printed: Option<String>) {
        let hash = &schedule.stamp().hash;
        if self.hash.as_ref() != Some(hash) {
            self.hash = Some(hash.clone());
            self.adopted = Some((Rc::clone(schedule), printed));
        }
    }

    fn begin(&mut self, schedule: &Rc<Schedule>, printed: Option<String>, now: u64) {
        if !self.dry_run {
            self.save(schedule, now);
        }
        self.find_roles(schedule, printed, now);
    }

    fn find_roles(&mut self, schedule: &Rc<Schedule>, printed: Option<String>, now: u64) {
        self.ask_again = None;
        if !self.query_module.is_there() {
            self.found = None;
            self.apply.adopt(Rc::clone(schedule), printed, now);
        } else if let Err(why) = self.query_module.find_roles(schedule, printed, now) {
            self.found(Rc::clone(schedule), None, Err(why), now);
        }
    }

    /// Forwards an HTTP request to `query.wasm`. A later call to `turn` returns the response.
    ///
    /// An error is a response that must be sent immediately.
    pub fn ask(
        &mut self,
        client: Id,
        schedule: &Schedule,
        path: &str,
        body: Value,
        now: u64,
    ) -> Result<(), Response> {
        self.query_module.ask(client, schedule, path, body, now)
    }

    /// Applies the roles that `query.wasm` returned. After an error, nothing is rendered for the schedule.
    fn found(
        &mut self,
        schedule: Rc<Schedule>,
        printed: Option<String>,
        roles: Result<Roles, String>,
        now: u64,
    ) {
        if self.hash.as_ref() != Some(&schedule.stamp().hash) {
            return;
        }
        match &roles {
            Ok(roles) => self
                .apply
                .adopt_roles(schedule, roles.to_render.clone(), printed, now),
            Err(why) => {
                if self.query_error() != Some(why) {
                    log::error!("{why}");
                }
                self.ask_again = Some(now + ASK_AGAIN);
            }
        }
        self.found = Some(roles);
    }

    fn save(&mut self, schedule: &Rc<Schedule>, now: u64) {
        let stored = disk::store(&self.storage, schedule)
            .and_then(|()| backup::keep(&self.storage, schedule, Date::now()));
        let before = self.unsaved.take().map(|unsaved| unsaved.why);
        if let Err(why) = stored {
            if before.as_ref() != Some(&why) {
                log::error!("{why}");
            }
            self.unsaved = Some(Unsaved {
                schedule: Rc::clone(schedule),
                why,
                again: now + SAVE_AGAIN,
            });
        }
    }

    /// Returns this node's roles in `schedule` with their variables, and the names of all roles.
    pub fn roles(&self, schedule: &Schedule) -> Roles {
        match &self.found {
            Some(Ok(roles)) => roles.clone(),
            _ => Roles {
                to_render: roles::of_node(schedule.data(), &self.hostname, &Date::now().to_string()),
                all_roles: roles::names(schedule.data()),
            },
        }
    }

    /// Updates the fraction of each deployed image that each node has, indexed by image and node. `None`
    /// means that it is not known yet.
    pub fn set_images(&mut self, images: Option<&BTreeMap<String, BTreeMap<String, f64>>>, now: u64) {
        self.knows_images = images.is_some();
        let parts = images.into_iter().flatten();
        let here = parts.map(|(name, parts)| (name, parts.get(&self.hostname).copied().unwrap_or(0.0)));
        let incomplete = here.filter(|(_, part)| *part < 1.0);
        self.apply
            .set_incomplete(incomplete.map(|(name, part)| (name.clone(), part)).collect(), now);
    }

    /// Returns the variables of this node's roles twice: as scheduled, and as currently applied while images
    /// are still missing.
    pub fn variables(&self) -> Option<[&BTreeMap<String, Variables>; 2]> {
        self.apply.roles()
    }

    /// Renders all roles again with the current templates.
    pub fn force(&mut self, now: u64) {
        self.ask_again = self.ask_again.map(|_| now);
        self.apply.look_again(now);
        self.apply.force(now);
    }

    /// Renders one role according to the schedule. Fails if this node has no such role.
    pub fn render(&mut self, role: &str, now: u64) -> Result<(), String> {
        self.apply.render(role, now)
    }

    /// Restores the previous state of a role. Fails if this node has no such role or the role has no previous
    /// state.
    pub fn put_back(&mut self, role: &str, now: u64) -> Result<(), String> {
        self.apply.put_back(role, now)
    }

    /// Advances saving, role queries and rendering. Returns the responses to requests from `submit_query`.
    pub fn turn(&mut self, now: u64) -> Vec<(Id, Response)> {
        if let Some((schedule, printed)) = self.adopted.take_if(|_| self.knows_images) {
            self.begin(&schedule, printed, now);
        }
        let mut answers = Vec::new();
        while let Some(found) = self.query_module.next(now) {
            match found {
                Found::Roles(schedule, printed, roles) => self.found(schedule, printed, roles, now),
                Found::Answer(client, answer) => answers.push((client, answer)),
            }
        }
        if self.ask_again.is_some_and(|at| now >= at) {
            if let Some(schedule) = self.query_module.last() {
                self.find_roles(&schedule, None, now);
            }
        }
        self.apply.advance(now);
        if let Some(unsaved) = self.unsaved.as_ref().filter(|unsaved| now >= unsaved.again) {
            let schedule = Rc::clone(&unsaved.schedule);
            self.save(&schedule, now);
        }
        answers
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self, now: u64) -> Option<u64> {
        let adopted = if self.adopted.is_some() && self.knows_images {
            Some(now)
        } else {
            None
        };
        let save = self.unsaved.as_ref().map(|unsaved| unsaved.again);
        let all = [
            adopted,
            self.apply.deadline(now),
            save,
            self.query_module.deadline(),
            self.ask_again,
        ];
        all.into_iter().flatten().min()
    }

    /// Returns the error that prevents saving the schedule to disk.
    pub fn error(&self) -> Option<&str> {
        self.unsaved.as_ref().map(|unsaved| &*unsaved.why)
    }

    /// Returns the error that prevents writing the deployment logs.
    pub fn log_error(&self) -> Option<&str> {
        self.apply.log_error()
    }

    /// Returns the error that prevented `query.wasm` from returning roles.
    pub fn query_error(&self) -> Option<&str> {
        self.found.as_ref()?.as_ref().err().map(String::as_str)
    }

    /// Returns the names of the failed roles.
    pub fn failed(&self) -> Vec<&str> {
        self.apply.failed().collect()
    }

    /// Returns whether there is an active schedule and all of its roles have been rendered.
    pub fn is_settled(&self) -> bool {
        self.has_queued_all_roles() && self.apply.is_settled()
    }

    /// Returns which roles have failed, and which have not been applied for the current schedule.
    pub fn role_progress(&self) -> RoleProgress {
        let is_partial = self.has_queued_all_roles() && !self.apply.is_settled();
        let hash = self.hash.as_ref().filter(|_| is_partial);
        RoleProgress {
            failed: self.apply.failed().map(String::from).collect(),
            partial: hash.map(|hash| PartialSchedule {
                hash: hash.clone(),
                unapplied: self.apply.unapplied().map(String::from).collect(),
            }),
        }
    }

    fn has_queued_all_roles(&self) -> bool {
        self.hash.is_some()
            && self.adopted.is_none()
            && !self.query_module.finds_roles()
            && self.ask_again.is_none()
    }

    /// Returns the hash of the schedule that `status` describes, or `None` while a new schedule or new
    /// templates are being read.
    pub fn current_schedule(&self) -> Option<&str> {
        let is_reading =
            self.adopted.is_some() || self.query_module.finds_roles() || self.apply.has_template_changes();
        if is_reading {
            None
        } else {
            self.hash.as_deref()
        }
    }

    /// Returns the status of each role on this node.
    pub fn status(&self, now: u64) -> Vec<RoleStatus> {
        self.apply.status(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use crate::sys::monotonic::millis;
    use crate::verwalter::daemon::flags::tests::read;

    #[test]
    fn a_schedule_is_stored_in_the_turn_after_it_came() {
        let t = Temp::new();
        for name in ["config", "lib", "log"] {
            std::fs::create_dir(t.0.join(name)).unwrap();
        }
        let dir = t.0.display();
        let options = read(&format!(
            "--hostname a --config-dir {dir}/config --storage-dir {dir}/lib --log-dir {dir}/log"
        ));
        let options = options.unwrap();
        let mut in_force = InForce::new(&options, &Poller::new().unwrap(), 1).unwrap();
        let schedule = Rc::new(Schedule::new(serde_json::Map::new(), 7, options.id));
        in_force.adopt(&schedule, None);
        let now = millis();
        assert_eq!(in_force.deadline(now), None, "images may be missing");
        in_force.set_images(Some(&BTreeMap::new()), now);
        assert_eq!(disk::load(&options.storage), Ok(None));
        assert!(in_force.deadline(now) == Some(now) && !in_force.is_settled());
        in_force.turn(now);
        assert_eq!(disk::load(&options.storage).unwrap().as_ref(), Some(&*schedule));
        assert!(in_force.is_settled());
    }
}
