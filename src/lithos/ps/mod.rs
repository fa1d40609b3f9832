//! `lithos_ps` lists each running `lithos_tree` supervisor with its containers. The tool is read-only and
//! needs no configuration.

pub(super) mod flags;
mod json;
mod monitor;
mod status;
mod text;

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use common::cli::ParsedArgs;
use common::cli::output::print_colored;
use sys::tty;

use self::flags::{LithosPsFlag, TOOL};
use crate::running::{self, ProcessTableSnapshot};

/// Runs `lithos_ps` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(run)
}

fn run(parsed: ParsedArgs<LithosPsFlag>) -> Result<i32, String> {
    for (a, b, message) in [
        (
            LithosPsFlag::Json,
            LithosPsFlag::Monitor,
            "--json and --monitor cannot be used together",
        ),
        (
            LithosPsFlag::Color,
            LithosPsFlag::NoColor,
            "--force-color and --no-color cannot be used together",
        ),
    ] {
        if parsed.has(a) && parsed.has(b) {
            return Ok(TOOL.usage_error(message));
        }
    }
    let terminal = tty::is_terminal(io::stdout().as_fd());
    if parsed.has(LithosPsFlag::Monitor) {
        return if terminal {
            monitor::run(scan_processes)
        } else {
            Err(
                "--monitor needs a terminal, but stdout is redirected; for scripts, use --json instead"
                    .to_string(),
            )
        };
    }
    let snapshot = scan_processes()?;
    let trees = running::group_by_supervisor(&snapshot);
    let statuses: Vec<status::LithosSupervisorStatus> =
        trees.iter().map(status::LithosSupervisorStatus::load).collect();
    let trees: Vec<_> = trees.iter().zip(&statuses).collect();
    let text = if parsed.has(LithosPsFlag::Json) {
        json::render(&trees, snapshot.boot_time)
    } else {
        text::render(
            &trees,
            running::ticks_to_duration(snapshot.uptime),
            use_color(&parsed, terminal),
        )
    };
    print_colored(&text)
        .map(|()| 0)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

/// Returns whether to colour the output. Honours `NO_COLOR` (see no-color.org).
fn use_color(parsed: &ParsedArgs<LithosPsFlag>, terminal: bool) -> bool {
    let no_color_env = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
    parsed.has(LithosPsFlag::Color) || terminal && !no_color_env && !parsed.has(LithosPsFlag::NoColor)
}

fn scan_processes() -> Result<ProcessTableSnapshot, String> {
    running::scan(Path::new("/proc"))
        .map_err(|e| format!("cannot read /proc: {e}; check that /proc is mounted"))
}
