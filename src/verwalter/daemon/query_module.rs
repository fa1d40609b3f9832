//! `query.wasm`, where the operators have one: it finds the roles of this machine in a schedule, and answers
//! their pages.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use serde_derive::{Deserialize, Serialize};
use serde_json::{json, Value};

use crate::http::{Id, Response};
use crate::sys::poller::Poller;
use crate::verwalter::apply::{deployment_id, Variables};
use crate::verwalter::schedule::Schedule;
use crate::verwalter::scheduler::query::{Queries, Question};
use crate::verwalter::scheduler::Limits;

/// Requests that are answered at a time; each has a process.
const MOST: usize = 4;

/// The roles that the module gives to this machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Roles {
    /// Those that are rendered here, with their variables.
    pub to_render: BTreeMap<String, Variables>,
    /// Names of all that there are.
    pub all_roles: Vec<String>,
}

/// What a question is for.
#[derive(Debug)]
enum For {
    /// A schedule that is to be applied, with what the scheduler printed.
    Schedule(Rc<Schedule>, Option<String>),
    /// A client that waits.
    Client(Id),
}

/// What has become known.
#[derive(Debug)]
pub enum Found {
    /// A schedule can be applied, or not, for this reason.
    Roles(Rc<Schedule>, Option<String>, Result<Roles, String>),
    /// An answer for a client.
    Answer(Id, Response),
}

/// Asks the module.
#[derive(Debug)]
pub struct QueryModule {
    queries: Queries<For>,
    hostname: String,
    /// The last schedule in which it was asked to find roles, and the last in which it has.
    asked: Option<Rc<Schedule>>,
    previous: Option<Rc<Schedule>>,
}

impl QueryModule {
    /// For a configuration directory.
    pub fn new(config: &Path, hostname: &str, poller: &Poller, token: u64) -> QueryModule {
        QueryModule {
            queries: Queries::new(config, Limits::default(), poller, token),
            hostname: hostname.to_string(),
            asked: None,
            previous: None,
        }
    }

    /// Whether there is a module.
    pub fn is_there(&self) -> bool {
        self.queries.is_there()
    }

    /// Asks for the roles in a schedule. Errors: why it cannot be asked now.
    pub fn find_roles(
        &mut self,
        schedule: &Rc<Schedule>,
        printed: Option<String>,
        now: u64,
    ) -> Result<(), String> {
        self.asked = Some(Rc::clone(schedule));
        let previous = self.previous.as_ref().map(|schedule| envelope(schedule));
        let input = json!({ "deployment_id": deployment_id(), "previous_schedule": previous });
        let question = self.question(schedule, "render_roles", input);
        self.queries
            .ask(For::Schedule(Rc::clone(schedule), printed), &question, now)
    }

    /// Whether it is looking for roles now.
    pub fn finds_roles(&self) -> bool {
        self.queries.all().any(|what| matches!(what, For::Schedule(..)))
    }

    /// The last schedule in which it was asked to find roles.
    pub fn last(&self) -> Option<Rc<Schedule>> {
        self.asked.clone()
    }

    /// Hands a request on. Errors: the answer.
    pub fn ask(
        &mut self,
        client: Id,
        schedule: &Schedule,
        path: &str,
        body: Value,
        now: u64,
    ) -> Result<(), Response> {
        if !self.is_there() {
            return Err(Response::error(
                500,
                "this request needs scheduler/v1/query.wasm, which does not exist; add that module to \
                 the configuration directory",
            ));
        }
        if self.queries.all().count() >= MOST {
            let why = format!("{MOST} queries are already running; try again in a second");
            return Err(Response::error(503, &why));
        }
        let question = self.question(schedule, "query", json!({ "path": path, "body": body }));
        let asked = self.queries.ask(For::Client(client), &question, now);
        asked.map_err(|why| Response::error(503, &why))
    }

    fn question(&self, schedule: &Schedule, function: &str, input: Value) -> Question {
        Question {
            init: json!({ "schedule": envelope(schedule), "hostname": self.hostname }),
            function: function.to_string(),
            input,
        }
    }

    /// What has been answered; to be called until it returns `None`.
    pub fn next(&mut self, now: u64) -> Option<Found> {
        let (what, answer) = self.queries.next(now)?;
        Some(match what {
            For::Client(client) => Found::Answer(
                client,
                answer.map_or_else(|why| Response::error(500, &why), |value| Response::json(&value)),
            ),
            For::Schedule(schedule, printed) => {
                let roles = answer.and_then(|value| {
                    serde_json::from_value(value).map_err(|e| format!("`render_roles` of query.wasm: {e}"))
                });
                if roles.is_ok() {
                    self.previous = Some(Rc::clone(&schedule));
                }
                Found::Roles(schedule, printed, roles)
            }
        })
    }

    /// When to call [`QueryModule::next`] though nothing happened.
    pub fn deadline(&self) -> Option<u64> {
        self.queries.deadline()
    }
}

fn envelope(schedule: &Schedule) -> Value {
    serde_json::from_str(&schedule.to_json()).unwrap_or_default()
}
