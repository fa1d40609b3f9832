//! The multi-call executable that contains all lithos programs. It selects the program by the name under
//! which it was invoked (`lithos_ps`) or by a subcommand (`lithos ps`). `lithos --link` creates a hard link
//! for each program name.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::Path;

use common::cli::output::{print, stdout_error};
use common::cli::subcommand::MulticallSubcommand;
use common::cli::{CliOption, CliProgramSpec, ManPageContent, flag};
use common::daemon::executable;

/// The subcommands of `lithos`. The subcommand `NAME` runs the program `lithos_NAME`.
const SUBCOMMANDS: &[MulticallSubcommand] = &[
    MulticallSubcommand {
        name: "ps",
        about: "List the running containers",
        tool: &crate::ps::flags::TOOL,
        main: crate::ps::main,
    },
    MulticallSubcommand {
        name: "logs",
        about: "Print or follow the output of a service",
        tool: &crate::service::flags::LOGS,
        main: crate::service::logs::main,
    },
    MulticallSubcommand {
        name: "restart",
        about: "Restart a service and wait until it is ready",
        tool: &crate::service::flags::RESTART,
        main: crate::service::restart::main,
    },
    MulticallSubcommand {
        name: "exec",
        about: "Run a program in a running container",
        tool: &crate::service::flags::EXEC,
        main: crate::service::exec::main,
    },
    MulticallSubcommand {
        name: "check",
        about: "Validate the configuration and images",
        tool: &crate::check::flags::TOOL,
        main: crate::check::main,
    },
    MulticallSubcommand {
        name: "switch",
        about: "Replace a sandbox's processes file and apply it",
        tool: &crate::switch::flags::TOOL,
        main: crate::switch::main,
    },
    MulticallSubcommand {
        name: "cmd",
        about: "Run a one-off command in a sandbox",
        tool: &crate::cmd::flags::TOOL,
        main: crate::cmd::main,
    },
    MulticallSubcommand {
        name: "snapshot",
        about: "Take a consistent snapshot of a sandbox's volumes",
        tool: &crate::snapshot::flags::TOOL,
        main: crate::snapshot::main,
    },
    MulticallSubcommand {
        name: "clean",
        about: "List or delete unused images",
        tool: &crate::clean::flags::TOOL,
        main: crate::clean::main,
    },
    MulticallSubcommand {
        name: "crypt",
        about: "Encrypt or decrypt secrets",
        tool: &crate::crypt::flags::TOOL,
        main: crate::crypt::main,
    },
    MulticallSubcommand {
        name: "mkdev",
        about: "Create the device nodes that containers see in /dev",
        tool: &crate::mkdev::flags::TOOL,
        main: crate::mkdev::main,
    },
    MulticallSubcommand {
        name: "tree",
        about: "Run the supervisor daemon",
        tool: &crate::tree::options::TOOL,
        main: crate::tree::main,
    },
    MulticallSubcommand {
        name: "knot",
        about: "Run a single container for the supervisor",
        tool: &crate::knot::options::TOOL,
        main: crate::knot::main,
    },
];

/// The subcommands that must run under their own executable name, such as `lithos_tree`. These programs
/// re-execute themselves, and other programs find them by their command line.
const DAEMONS: [&str; 2] = ["tree", "knot"];

const LINK: CliOption = flag(&["--link"])
    .help("Create the program names lithos_ps, lithos_tree and so on as hard links beside this executable");

const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["lithos logs shop/web"],
    flags: &[LINK],
    manual: ManPageContent {
        section: 8,
        description: &[
            "lithos runs containers from images on the local disk, restarts them when they fail, and enforces the limits that the \
             operator sets for each sandbox. The supervisor is lithos tree; the other commands inspect it or change its configuration.",
            "Each command is also installed as a program: lithos ps is the same as lithos_ps. The manual page of that program \
             describes the command's files and exit codes.",
        ],
        lists: &[],
        see_also: &[
            "lithos_ps(8)",
            "lithos_logs(8)",
            "lithos_restart(8)",
            "lithos_exec(8)",
            "lithos_check(8)",
            "lithos_switch(8)",
            "lithos_cmd(8)",
            "lithos_clean(8)",
            "lithos_crypt(1)",
            "lithos_snapshot(8)",
            "lithos_mkdev(8)",
            "lithos_tree(8)",
            "lithos_knot(8)",
        ],
    },
    ..CliProgramSpec::of::<()>("lithos", "runs and supervises containers in production")
};

/// Runs the selected lithos program and returns its exit code.
pub fn main() -> i32 {
    let mut args = std::env::args_os();
    let argv0 = args.next().unwrap_or_default();
    let find = |name: &str| SUBCOMMANDS.iter().find(|subcommand| subcommand.name == name);
    let file_name = Path::new(&argv0).file_name().and_then(|name| name.to_str());
    if let Some(program) = file_name.and_then(|name| find(name.strip_prefix("lithos_")?)) {
        return (program.main)();
    }
    let args: Vec<OsString> = args.collect();
    let first = args.first().and_then(|word| word.to_str()).unwrap_or_default();
    match find(first) {
        Some(daemon) if DAEMONS.contains(&first) => daemon.exec(TOOL.name, &args[1..]),
        Some(subcommand) => subcommand.run(TOOL.name, &args[1..]),
        None if first == LINK.long_name() => link_all().map_or_else(|e| TOOL.fatal(&e), |()| 0),
        None => match TOOL.with_subcommands(SUBCOMMANDS).check(args) {
            Ok(()) => TOOL.usage_error("the command must be the first argument"),
            Err(exit) => exit,
        },
    }
}

/// Creates a hard link for every lithos program and prints the names.
fn link_all() -> Result<(), String> {
    let mut names: Vec<&str> = SUBCOMMANDS
        .iter()
        .map(|subcommand| subcommand.tool.name)
        .collect();
    names.sort_unstable();
    link(&executable::current_path()?, &names)?;
    print(&format!("{}\n", names.join("\n"))).map_err(stdout_error)
}

/// Creates hard links to `executable` in its directory, replacing older versions even if they are running.
///
/// Symlinks would not work, because processes are identified by the name of their executable file.
fn link(executable: &Path, names: &[&str]) -> Result<(), String> {
    for name in names {
        let (path, new) = (
            executable.with_file_name(name),
            executable.with_file_name(format!(".{name}.new")),
        );
        let _ = fs::remove_file(&new);
        let linked = fs::hard_link(executable, &new).and_then(|()| fs::rename(&new, &path));
        linked.map_err(|e: io::Error| format!("cannot create the hard link {}: {e}", path.display()))?;
        // Remove the temporary link if it still exists. rename(2) keeps both names if they already refer to
        // the same file.
        let _ = fs::remove_file(&new);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn creates_and_replaces_hard_links() {
        let t = TestTempDir::new();
        let executable = t.0.join("lithos");
        fs::write(&executable, "new").unwrap();
        fs::write(t.0.join("lithos_ps"), "old").unwrap();
        for _ in 0..2 {
            link(&executable, &["lithos_ps", "lithos_tree"]).unwrap();
            assert_eq!(fs::read(t.0.join("lithos_ps")).unwrap(), b"new");
            assert_eq!(fs::metadata(&executable).unwrap().nlink(), 3);
            assert_eq!(fs::read_dir(&t.0).unwrap().count(), 3);
        }
        fs::remove_file(&executable).unwrap();
        assert!(
            link(&executable, &["lithos_ps"])
                .unwrap_err()
                .contains("lithos_ps")
        );
    }
}
