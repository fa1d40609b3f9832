//! `verwalter maintenance`, which switches an application's maintenance page on and off.

use common::cli::{CliProgramSpec, option, options, positional};
use verwalter_model::failure::{CommandFailure, run_command};

use super::apply::apply_files;
use super::flags::{APP, ChangeOptions, ClusterOption, configuring_program};

const SETTING: &[&str] = &["application", "maintenance"];

options! {
    struct Options {
        /// Text of the page
        message: Option<String> = option(&["--message"], "TEXT"),
        cluster: ClusterOption,
        change: ChangeOptions,
        application: String = APP,
        /// on or off
        state: String = positional("STATE"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter maintenance shop on"],
    ..configuring_program::<Options>(
        "verwalter maintenance",
        "shows a maintenance page on an application's domains, while its services keep running",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let page = match (&*options.state, options.message) {
            ("on", message) => Some(message.unwrap_or_default()),
            ("off", None) => None,
            _ => {
                return Err(CommandFailure::usage(
                    "expected `on`, `on --message TEXT` or `off` after the application",
                ));
            }
        };
        let cluster = options.cluster.select()?;
        let mut sandbox = cluster.sandbox(&options.application)?;
        match page {
            Some(text) => sandbox.set(SETTING, text)?,
            None => sandbox.unset(SETTING)?,
        }
        apply_files(&options.change, &cluster, vec![sandbox])
    })
}
