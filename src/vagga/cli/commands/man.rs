//! The `vagga _man` command, which prints a man page.

use super::{output, BuiltIn, Failure, Parsed, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::cli::{manual, manual_config};

pub const COMMAND: BuiltIn = BuiltIn::new("_man", "Print a manual page in roff format", Work::Anywhere(run))
    .examples(&["vagga _man | man -l -", "vagga _man vagga.yaml | man -l -"])
    .positionals(&[Positional {
        name: "page",
        arity: Arity::Optional,
        help: "vagga (the default) or vagga.yaml",
        offer: Offer::Words(&["vagga", "vagga.yaml"]),
    }])
    .rare();

fn run(parsed: &Parsed) -> Result<u8, Failure> {
    match parsed.word(0) {
        "" | "vagga" => output::out(&manual::page()),
        "vagga.yaml" => output::out(&manual_config::page()),
        other => Err(COMMAND.wrong(&format!("Invalid value {other:?}: expected vagga or vagga.yaml"))),
    }
}
