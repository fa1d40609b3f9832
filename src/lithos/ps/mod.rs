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

use common::cli::output::print_colored;
use sys::tty;

use self::flags::{PsOptions, TOOL};
use crate::running::{self, ProcessTableSnapshot};

/// Runs `lithos_ps` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(run)
}

fn run(options: PsOptions) -> Result<i32, String> {
    if options.json && options.monitor {
        return Ok(TOOL.usage_error("--json and --monitor cannot be used together"));
    }
    if options.force_color && options.no_color {
        return Ok(TOOL.usage_error("--force-color and --no-color cannot be used together"));
    }
    let terminal = tty::is_terminal(io::stdout().as_fd());
    if options.monitor {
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
    let text = if options.json {
        json::render(&trees, snapshot.boot_time)
    } else {
        text::render(
            &trees,
            running::ticks_to_duration(snapshot.uptime),
            use_color(&options, terminal),
        )
    };
    print_colored(&text)
        .map(|()| 0)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

/// Returns whether to colour the output. Honours `NO_COLOR` (see no-color.org).
fn use_color(options: &PsOptions, terminal: bool) -> bool {
    let no_color_env = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
    options.force_color || terminal && !no_color_env && !options.no_color
}

fn scan_processes() -> Result<ProcessTableSnapshot, String> {
    running::scan(Path::new("/proc"))
        .map_err(|e| format!("cannot read /proc: {e}; check that /proc is mounted"))
}
