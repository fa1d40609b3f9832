//! The `vagga _run` command, which runs a program in a container.

use super::{flag, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work, CONTAINER};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::cli::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK, RUNNABLE};
use crate::vagga::cli::{globals, run};

const WRITABLE: Flag = flag(
    &["-W", "--writable", "--writeable"],
    "Use a writable copy of the container, which is discarded on exit",
)
.offered(2);

pub const COMMAND: BuiltIn = BuiltIn::new("_run", "Run a program in a container", Work::Project(run))
    .examples(&[
        "vagga _run app sh",
        "vagga _run --writable app apt-get install strace",
    ])
    .flags(&[WRITABLE, NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK])
    .positionals(POSITIONALS)
    .stops();

/// The positional arguments of `_run` and `_run_in_netns`: a container, a program and its arguments.
pub const POSITIONALS: &[Positional] = &[
    Positional {
        offer: RUNNABLE,
        ..CONTAINER
    },
    Positional {
        name: "command",
        arity: Arity::Required,
        help: "Program to run",
        offer: Offer::Nothing,
    },
    Positional {
        name: "args",
        arity: Arity::Rest,
        help: "Arguments for the program, passed unchanged",
        offer: Offer::Nothing,
    },
];

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let globals = globals::with_build_mode(globals, parsed);
    let writable = parsed.has(WRITABLE.key);
    run::in_container(project, &globals, parsed.word(0), writable, parsed.after(1), None)
}
