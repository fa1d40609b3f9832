//! Command-line definition of `lithos_mkdev`.

use common::cli::{CliProgramSpec, ManPageContent, PositionalArg, PositionalArgArity, ShellCompletionKind};

/// The command-line options of `lithos_mkdev`, of which there are none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosMkdevFlag {}

/// Command-line definition and manual page of `lithos_mkdev`.
pub const TOOL: CliProgramSpec<LithosMkdevFlag> = CliProgramSpec {
    positionals: &[PositionalArg {
        name: "dir",
        arity: PositionalArgArity::Required,
        help: "Directory to create, usually /var/lib/lithos/dev (`devfs-dir` in the master file)",
        completion: ShellCompletionKind::Directories,
    }],
    usage_exit: 1,
    manual: ManPageContent {
        section: 8,
        description: &[
            "Creates DIR and its parents, with the devices null, zero, full, random, urandom and tty, the \
             directories pts and shm, and the symbolic links ptmx, fd, stdin, stdout and stderr. The \
             directory is mounted read-only as /dev in every container.",
            "On the first error, the command removes everything that it has created and exits. It never \
             changes existing files.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "All files were created."),
                ("1", "Any error, including an invalid command line."),
            ],
        )],
        see_also: &["lithos_tree(8)", "mknod(1)"],
    },
    ..CliProgramSpec::new(
        "lithos_mkdev",
        "creates the device nodes that containers see in /dev",
    )
};
