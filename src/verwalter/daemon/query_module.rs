//! Runs the operator's optional `query.wasm` module, which selects this node's roles from a schedule and
//! serves requests from custom web UIs.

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

/// Maximum number of concurrent queries. Each query runs in its own process.
const MOST: usize = 4;

/// The roles that `query.wasm` assigns to this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Roles {
    /// The roles to render on this node, with their template variables.
    pub to_render: BTreeMap<String, Variables>,
    /// The names of all roles in the cluster.
    pub all_roles: Vec<String>,
}

/// The reason for which a query was started.
#[derive(Debug)]
enum For {
    /// Finds the roles in a schedule that is about to be applied. The string is the scheduler's output.
    Schedule(Rc<Schedule>, Option<String>),
    /// Serves the request of a waiting HTTP client.
    Client(Id),
}

/// The result of a finished call into `query.wasm`.
#[derive(Debug)]
pub enum Found {
    /// A schedule, the scheduler's output, and either this node's roles or the reason why they could not be
    /// determined.
    Roles(Rc<Schedule>, Option<String>, Result<Roles, String>),
    /// The response for an HTTP client.
    Answer(Id, Response),
}

/// Runs queries against `query.wasm`.
#[derive(Debug)]
pub struct QueryModule {
    queries: Queries<For>,
    hostname: String,
    /// The last schedule that was passed to `find_roles`.
    asked: Option<Rc<Schedule>>,
    /// The last schedule for which `find_roles` succeeded.
    previous: Option<Rc<Schedule>>,
}

impl QueryModule {
    /// Creates a runner for the `query.wasm` in the configuration directory `config`.
    pub fn new(config: &Path, hostname: &str, poller: &Poller, token: u64) -> QueryModule {
        QueryModule {
            queries: Queries::new(config, Limits::default(), poller, token),
            hostname: hostname.to_string(),
            asked: None,
            previous: None,
        }
    }

    /// Returns whether `query.wasm` exists.
    pub fn is_there(&self) -> bool {
        self.queries.is_there()
    }

    /// Starts a query for this node's roles in `schedule`. Fails if the query cannot be started.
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

    /// Returns whether a query from `find_roles` is still running.
    pub fn finds_roles(&self) -> bool {
        self.queries.all().any(|what| matches!(what, For::Schedule(..)))
    }

    /// Returns the last schedule that was passed to `find_roles`.
    pub fn last(&self) -> Option<Rc<Schedule>> {
        self.asked.clone()
    }

    /// Forwards a client's request to the module. On failure, returns the error response for the client.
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

    /// Returns the next finished query. Call this repeatedly until it returns `None`.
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

    /// Returns the time at which `next_result` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        self.queries.deadline()
    }
}

fn envelope(schedule: &Schedule) -> Value {
    serde_json::from_str(&schedule.to_json()).unwrap_or_default()
}
