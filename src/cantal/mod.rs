//! cantal: measuring. Reads the numbers of the machine, its processes, groups and applications, and finds its
//! peers.
//!
//! | file | what |
//! |---|---|
//! | `agent` | the loop: the only place that waits, sends and receives |
//! | `host` | what it asks the system about itself |
//! | `known` | what it knows |
//! | `routes`, `api`, `page`, `cbor` | requests and answers |
//! | `scan` | what is measured |
//! | `history` | an hour of every number, a day of most |
//! | `storage` | the same on a disk |
//! | `alerts`, `events` | what is wrong; what has happened |
//! | `query` | questions about them |
//! | `graphql` | questions as cantal 0.6 took them |
//! | `carbon` | numbers for Graphite |
//! | `prometheus` | numbers for Prometheus |
//! | `gossip` | the machines of the cluster |
//! | `members` | requests that add or remove some |
//! | `fan_out` | questions to all of them |
//! | `rate_limited_log` | lines of the log |
//! | `fuzzing` | what `fuzz/` feeds with bytes |
//! | `terminal` | the program `cantal`, which asks an agent |

mod agent;
mod alerts;
mod api;
mod carbon;
mod cbor;
mod events;
mod fan_out;
pub mod flags;
#[cfg(any(test, feature = "test-tools"))]
pub mod fuzzing;
pub mod gossip;
mod graphql;
mod history;
mod host;
mod known;
mod members;
mod page;
mod prometheus;
mod query;
mod rate_limited_log;
mod routes;
mod scan;
mod storage;
pub mod terminal;

use std::path::Path;

use agent::Agent;
use flags::{Options, TOOL};

/// Entry point of the executable, which is another program when called `cantal`; returns the exit code.
pub fn main() -> i32 {
    let called = std::env::args_os().next().unwrap_or_default();
    match Path::new(&called).file_name() {
        Some(name) if name == "cantal" => return terminal::main(),
        Some(name) if name == scan::HELPER => return scan::help(),
        _ => {}
    }
    TOOL.run(|parsed| {
        let agent = match Options::new(&parsed) {
            Ok(options) => Agent::start(options),
            Err(e) => return Ok(TOOL.wrong(&e)),
        };
        match agent {
            Ok(mut agent) => agent.run().map(|()| 0),
            Err(e) => {
                crate::cli::output::complain(&format!("cantal-agent: {e}\n"));
                Ok(2)
            }
        }
    })
}

/// The programs with the tables of their options, for the reference page.
#[cfg(any(test, feature = "internals"))]
pub fn reference() -> Vec<(&'static str, String)> {
    use crate::cli::reference::tables;
    vec![
        ("cantal-agent", tables(&TOOL)),
        ("cantal", tables(&terminal::TOOL)),
    ]
}
