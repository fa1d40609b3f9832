//! cantal, the monitoring agent. It collects metrics from the node, its processes, cgroups and applications,
//! and discovers its peers.
//!
//! | module | contents |
//! |---|---|
//! | `agent` | the event loop, which does all waiting and network I/O |
//! | `host` | system information about this node |
//! | `state` | the agent's in-memory state |
//! | `routes`, `api`, `page` | HTTP requests and responses |
//! | `scan` | metric collection |
//! | `history` | time series: one hour for every metric, one day for most |
//! | `storage` | on-disk persistence of the history |
//! | `alerts`, `events` | alerting and the event log |
//! | `query` | metric queries |
//! | `graphql` | the GraphQL API |
//! | `carbon` | metric export to Graphite |
//! | `prometheus` | metric export to Prometheus |
//! | `gossip` | cluster membership |
//! | `alert_requests` | requests about alerts and silences |
//! | `members` | requests that add or remove nodes |
//! | `fan_out` | requests that are sent to all nodes |
//! | `rate_limited_log` | rate-limited logging |
//! | `fuzzing` | entry points for the targets in `fuzz/` |
//! | `terminal` | the `cantal` command-line client |

mod access;
mod agent;
mod alert_requests;
mod alerts;
mod api;
mod carbon;
mod events;
mod fan_out;
mod flags;
pub mod fuzzing;
mod gossip;
mod graphql;
mod history;
mod host;
mod members;
mod page;
mod prometheus;
mod query;
mod rate_limited_log;
mod routes;
mod scan;
mod state;
mod storage;
mod terminal;

pub use gossip::GossipPacket;

use std::path::Path;

use common::cli::subcommand::{MulticallSubcommand, requests_documentation};

use agent::MonitoringAgent;
use flags::{CantalAgentOptions, TOOL};

const AGENT_SUBCOMMAND: MulticallSubcommand = MulticallSubcommand {
    name: "agent",
    about: "Run the monitoring daemon",
    tool: &TOOL,
    main: run_agent,
};

/// Runs one of the cantal programs, depending on the name of the executable: the command-line client, the
/// agent, or the agent's helper process for blocking reads. Returns the exit code.
pub fn main() -> i32 {
    let argv0 = std::env::args_os().next().unwrap_or_default();
    match Path::new(&argv0).file_name() {
        Some(name) if name == "cantal" => run_subcommand(),
        Some(name) if name == scan::HELPER_PROCESS_NAME => scan::run_helper(),
        _ => common::daemon::service_manager::report_failed_start(run_agent),
    }
}

fn run_subcommand() -> i32 {
    let mut args: Vec<_> = std::env::args_os().skip(1).collect();
    if args.is_empty() {
        args.push("--help".into());
    }
    if requests_documentation(&args) {
        let overview = terminal::TOOL.with_subcommands(&[AGENT_SUBCOMMAND]);
        return overview.check(args).err().unwrap_or_default();
    }
    match args.split_first() {
        Some((first, rest)) if first == AGENT_SUBCOMMAND.name => {
            AGENT_SUBCOMMAND.exec(terminal::TOOL.name, rest)
        }
        _ => terminal::main(),
    }
}

fn run_agent() -> i32 {
    TOOL.main(|options| {
        let agent = match CantalAgentOptions::resolve(options) {
            Ok(options) => MonitoringAgent::start(options),
            Err(e) => return Ok(TOOL.usage_error(&e)),
        };
        match agent {
            Ok(mut agent) => agent.run().map(|()| 0),
            Err(e) => {
                common::cli::output::print_stderr(&format!("cantal-agent: {e}\n"));
                Ok(2)
            }
        }
    })
}
