//! Command-line definition of `lithos_mkdev`.

use std::path::PathBuf;

use common::cli::ShellCompletionKind::Directories;
use common::cli::{CliProgramSpec, ManPageContent, options, positional};

options! {
    pub struct MkdevOptions {
        /// Directory to create, usually /var/lib/lithos/dev (`devfs-dir` in the master file)
        dir: PathBuf = positional("dir").complete(Directories),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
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
    ..CliProgramSpec::of::<MkdevOptions>(
        "lithos_mkdev",
        "creates the device nodes that containers see in /dev",
    )
};
