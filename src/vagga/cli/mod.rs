//! vagga's command-line interface. The parser, help, man page and shell completion are all generated from one
//! table of flags.

pub mod arguments;
pub mod builtin;
pub mod commands;
pub mod completion;
mod compose_hints;
pub mod dispatch;
pub mod globals;
mod help;
mod import;
mod invocation;
pub mod listing;
pub mod manual;
mod manual_config;
pub mod names;
mod one_off;
mod output;
pub mod parser;
pub mod prerequisites;
#[cfg(test)]
mod prerequisites_tests;
mod project;
mod resolve;
mod run;
pub mod table;
mod task_images;
mod watch;
