//! `lithos_ps` lists each running `lithos_tree` supervisor with its containers. The tool is read-only and
//! needs no configuration.

pub(super) mod flags;
mod json;
mod known;
mod monitor;
mod text;

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use self::flags::{Opt, TOOL};
use super::running::{self, Snapshot};
use crate::cli::output::print_in_colour;
use crate::cli::Parsed;
use crate::sys::tty;

/// Runs `lithos_ps` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(work)
}

fn work(parsed: Parsed<Opt>) -> Result<i32, String> {
    for (a, b, message) in [
        (
            Opt::Json,
            Opt::Monitor,
            "--json and --monitor cannot be used together",
        ),
        (
            Opt::Color,
            Opt::NoColor,
            "--force-color and --no-color cannot be used together",
        ),
    ] {
        if parsed.has(a) && parsed.has(b) {
            return Ok(TOOL.wrong(message));
        }
    }
    let terminal = tty::is_terminal(io::stdout().as_fd());
    if parsed.has(Opt::Monitor) {
        return match terminal {
            true => monitor::run(look),
            false => Err("--monitor needs a terminal; use --json".to_string()),
        };
    }
    let snapshot = look()?;
    let trees = running::forest(&snapshot);
    let known: Vec<known::Known> = trees.iter().map(known::Known::of).collect();
    let trees: Vec<_> = trees.iter().zip(&known).collect();
    let text = match parsed.has(Opt::Json) {
        true => json::render(&trees, snapshot.boot),
        false => text::render(&trees, snapshot.uptime, colored(&parsed, terminal)),
    };
    print_in_colour(&text)
        .map(|()| 0)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

/// Returns whether to colour the output. Honours `NO_COLOR` (see no-color.org).
fn colored(parsed: &Parsed<Opt>, terminal: bool) -> bool {
    let unwanted = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
    parsed.has(Opt::Color) || terminal && !unwanted && !parsed.has(Opt::NoColor)
}

fn look() -> Result<Snapshot, String> {
    running::scan(Path::new("/proc")).map_err(|e| format!("cannot read /proc: {e}"))
}
