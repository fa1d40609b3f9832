//! vagga's command line. The parser, help, man page and shell completion are all generated from the commands' types
//! of options.
//!
//! `dispatch` is the entry point, and `commands` has a file for each built-in command.

mod answers;
mod arguments;
mod builtin;
mod check;
mod commands;
mod completion;
mod compose_consent;
mod compose_hints;
mod compose_selection;
mod dispatch;
mod docopt;
mod doctor;
mod globals;
mod help;
mod import;
mod invocation;
mod listing;
mod manual;
mod manual_config;
mod names;
mod one_off;
mod output;
#[cfg(test)]
mod parser_tests;
mod prerequisites;
#[cfg(test)]
mod prerequisites_tests;
mod profiles;
mod project;
mod resolve;
mod run;
mod service_selection;
mod symlinks;
mod table;
mod task_images;
mod watch;

/// Entry point of the `vagga` executable; returns the process exit code.
pub fn main() -> i32 {
    if let Err(e) = sys::startup::init_process() {
        common::report!(
            "vagga: cannot open /dev/null: {e}; check that /dev is mounted and that /dev/null \
            is a device with mode 666"
        );
        return vagga_base::failure::exit::LAUNCHER.into();
    }
    dispatch::main().into()
}
