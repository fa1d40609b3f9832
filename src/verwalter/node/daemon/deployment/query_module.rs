//! Runs the operator's optional `query.wasm` module. The module selects this node's roles (applications) from
//! a schedule, and serves requests from custom web UIs.
//!
//! If `render_roles` fails, nothing is rendered for that schedule, and the call is retried every 30 seconds.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use cluster::http::{HttpConnectionId, HttpResponse};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Value, json};
use sys::poller::EpollPoller;
use sys::time::MonotonicTime;
use verwalter_model::schedule::ClusterSchedule;

use crate::apply::{RoleTemplateVariables, deployment_id};
use crate::scheduler::SchedulerResourceLimits;
use crate::scheduler::query::WasmQueryRunner;
use crate::scheduler::worker::query::WasmQueryRequest;

/// Maximum number of concurrent queries. Each query runs in its own process.
const MAX_CONCURRENT_QUERIES: usize = 4;

/// The roles (applications) that the operator's `query.wasm` module assigns to this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WasmQueryAssignedRoles {
    /// The roles to render on this node, with their template variables.
    pub to_render: BTreeMap<String, RoleTemplateVariables>,
    /// The names of all roles in the cluster.
    pub all_roles: Vec<String>,
}

/// The reason for which a query was started.
#[derive(Debug)]
enum WasmQueryPurpose {
    /// The query finds this node's roles (applications) in a schedule that is about to be applied. The string
    /// is the scheduler's log output.
    Schedule(Rc<ClusterSchedule>, Option<String>),
    /// Serves the request of a waiting HTTP client.
    Client(HttpConnectionId),
}

/// The result of a finished call into `query.wasm`.
#[derive(Debug)]
pub enum WasmQueryResult {
    /// The result of a query for this node's roles (applications). The fields are the schedule, the
    /// scheduler's log output, and the roles or the query's error.
    Roles(
        Rc<ClusterSchedule>,
        Option<String>,
        Result<WasmQueryAssignedRoles, String>,
    ),
    /// The response for an HTTP client.
    ClientResponse(HttpConnectionId, HttpResponse),
}

/// Runs queries against `query.wasm`.
#[derive(Debug)]
pub struct WasmQueryModule {
    queries: WasmQueryRunner<WasmQueryPurpose>,
    hostname: String,
    /// The last schedule that was passed to `find_roles`.
    last_requested: Option<Rc<ClusterSchedule>>,
    /// The last schedule for which `find_roles` succeeded.
    previous: Option<Rc<ClusterSchedule>>,
}

impl WasmQueryModule {
    /// Creates a runner for the `query.wasm` in the configuration directory `config`.
    pub fn new(config: &Path, hostname: &str, poller: &EpollPoller, token: u64) -> WasmQueryModule {
        WasmQueryModule {
            queries: WasmQueryRunner::new(config, SchedulerResourceLimits::default(), poller, token),
            hostname: hostname.to_string(),
            last_requested: None,
            previous: None,
        }
    }

    /// Returns whether `query.wasm` exists.
    pub fn exists(&self) -> bool {
        self.queries.module_exists()
    }

    /// Starts a query for this node's roles in `schedule`. Fails if the query cannot be started.
    pub fn find_roles(
        &mut self,
        schedule: &Rc<ClusterSchedule>,
        scheduler_output: Option<String>,
        now: MonotonicTime,
    ) -> Result<(), String> {
        self.last_requested = Some(Rc::clone(schedule));
        let previous = self.previous.as_ref().map(|schedule| envelope(schedule));
        let input = json!({ "deployment_id": deployment_id(), "previous_schedule": previous });
        let request = self.build_request(schedule, "render_roles", input);
        self.queries.start_query(
            WasmQueryPurpose::Schedule(Rc::clone(schedule), scheduler_output),
            &request,
            now,
        )
    }

    /// Returns whether a query from `find_roles` is still running.
    pub fn is_finding_roles(&self) -> bool {
        self.queries
            .pending()
            .any(|purpose| matches!(purpose, WasmQueryPurpose::Schedule(..)))
    }

    /// Returns the last schedule that was passed to `find_roles`.
    pub fn last_requested_schedule(&self) -> Option<Rc<ClusterSchedule>> {
        self.last_requested.clone()
    }

    /// Forwards a client's request to the module. On failure, returns the error response for the client.
    pub fn start_query(
        &mut self,
        client: HttpConnectionId,
        schedule: &ClusterSchedule,
        path: &str,
        body: Value,
        now: MonotonicTime,
    ) -> Result<(), HttpResponse> {
        if !self.exists() {
            return Err(HttpResponse::error(
                500,
                "this request needs scheduler/v1/query.wasm, which does not exist; add that module to \
                 the configuration directory",
            ));
        }
        if self.queries.pending().count() >= MAX_CONCURRENT_QUERIES {
            let reason =
                format!("{MAX_CONCURRENT_QUERIES} queries are already running; try again in a second");
            return Err(HttpResponse::error(503, &reason));
        }
        let request = self.build_request(schedule, "query", json!({ "path": path, "body": body }));
        let started = self
            .queries
            .start_query(WasmQueryPurpose::Client(client), &request, now);
        started.map_err(|reason| HttpResponse::error(503, &reason))
    }

    fn build_request(&self, schedule: &ClusterSchedule, function: &str, input: Value) -> WasmQueryRequest {
        WasmQueryRequest {
            init: json!({ "schedule": envelope(schedule), "hostname": self.hostname }),
            function: function.to_string(),
            input,
        }
    }

    /// Returns the next finished query. Call this repeatedly until it returns `None`.
    pub fn next_result(&mut self, now: MonotonicTime) -> Option<WasmQueryResult> {
        let (purpose, response) = self.queries.next_response(now)?;
        Some(match purpose {
            WasmQueryPurpose::Client(client) => WasmQueryResult::ClientResponse(
                client,
                response.map_or_else(
                    |reason| HttpResponse::error(500, &reason),
                    |value| HttpResponse::json(&value),
                ),
            ),
            WasmQueryPurpose::Schedule(schedule, scheduler_output) => {
                let roles = response.and_then(|value| {
                    serde_json::from_value(value).map_err(|e| {
                        format!("`render_roles` of query.wasm: {e}; fix the value that this function returns")
                    })
                });
                if roles.is_ok() {
                    self.previous = Some(Rc::clone(&schedule));
                }
                WasmQueryResult::Roles(schedule, scheduler_output, roles)
            }
        })
    }

    /// Returns the time at which `next_result` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.queries.deadline()
    }
}

fn envelope(schedule: &ClusterSchedule) -> Value {
    serde_json::from_str(&schedule.to_json()).unwrap_or_default()
}
