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

mod access;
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

use crate::cli::subcommand::{asks_for_documentation, Subcommand};

const AGENT: Subcommand = Subcommand {
    name: "agent",
    about: "Run the monitoring daemon",
    tool: || TOOL.untyped(),
    main: run_agent,
};

/// Entry point of the executable, which is another program when called `cantal`; returns the exit code.
pub fn main() -> i32 {
    let called = std::env::args_os().next().unwrap_or_default();
    match Path::new(&called).file_name() {
        Some(name) if name == "cantal" => run_subcommand(),
        Some(name) if name == scan::HELPER => scan::help(),
        _ => run_agent(),
    }
}

fn run_subcommand() -> i32 {
    let mut args: Vec<_> = std::env::args_os().skip(1).collect();
    if args.is_empty() {
        args.push("--help".into());
    }
    if asks_for_documentation(&args) {
        let overview = terminal::TOOL.untyped().with_subcommands(&[AGENT]);
        return overview.read(args).err().unwrap_or_default();
    }
    match args.split_first() {
        Some((first, rest)) if first == AGENT.name => AGENT.exec(terminal::TOOL.name, rest),
        _ => terminal::main(),
    }
}

fn run_agent() -> i32 {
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
