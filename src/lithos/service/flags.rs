//! Command-line options and manual pages of `lithos logs`, `lithos restart` and `lithos exec`.

use std::path::PathBuf;

use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};
use common::container::overrides::OverrideOptions;

use crate::options::{MASTER, SANDBOXES, seconds};

options! {
    pub struct ServiceOptions {
        master: PathBuf = MASTER,
        /// SANDBOX/PROCESS, or SANDBOX/PROCESS.N for one instance
        name: String = positional("service").complete(SANDBOXES),
    }

    pub struct LogsOptions {
        service: ServiceOptions,
        /// Keep printing new lines until interrupted
        follow: bool = flag(&["-f", "--follow"]),
        /// Number of earlier lines to print (default: 100)
        tail: usize = option(&["-n", "--tail"], "LINES").default("100")
            => |text| text.parse().map_err(|_| "--tail must be a number of lines"),
    }

    pub struct RestartOptions {
        service: ServiceOptions,
        /// Time to wait for readiness, in seconds (default: 600)
        timeout_secs: Option<u64> = option(&["--timeout"], "SECONDS") => |text| seconds("--timeout", text),
    }

    pub struct ExecOptions {
        service: ServiceOptions,
        overrides: OverrideOptions,
        /// The program and its arguments (default: sh)
        command: Vec<String> = positional("command").command_line(),
    }
}

pub const LOGS: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Prints the standard output and standard error of a service, and a line for each start and exit. \
             With --follow, the output continues across restarts and log rotations.",
            "By default, the services of a sandbox share one log whose lines do not name their service, so \
             all lines are printed. To separate them, set output-format: prefix or output-log: process in the sandbox file.",
            "The command searches the last 16 MiB of the log and its rotated copies. Output that a container redirects \
             with stdout-stderr-file is not shown. On a terminal, control characters are escaped.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Success, even if the log is empty."),
                ("1", "The service does not exist, or its log cannot be read."),
                ("2", "Invalid command line."),
            ],
        )],
        see_also: &["lithos_ps(8)"],
    },
    ..CliProgramSpec::of::<LogsOptions>("lithos_logs", "prints the output of a service")
};

pub const RESTART: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Replaces the containers of a daemon and waits until the new ones are ready. With max-surge or \
             max-unavailable, the restart is a rolling update. Ctrl-C stops the wait but not the restart.",
            "Otherwise all selected instances restart at once. An instance that is waiting for restart-backoff starts \
             immediately. The restart does not count as a crash, and services that list this one under after keep \
             running. After a failure, a rolling restart keeps the remaining old instances, and continues when a new \
             one becomes ready.",
            "The new containers use the current container file and sandbox file. Changes to the processes file need \
             lithos switch.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The old containers have exited, and the new ones are ready."),
                (
                    "1",
                    "Nothing was restarted: the service is not an active daemon, its files are invalid, or the supervisor did not respond.",
                ),
                ("2", "Invalid command line."),
                ("4", "A new container failed or did not become ready in time."),
            ],
        )],
        see_also: &["lithos_switch(8)", "lithos_logs(8)"],
    },
    ..CliProgramSpec::of::<RestartOptions>("lithos_restart", "restarts a service and waits until it is ready")
};

pub const EXEC: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Runs a program in the running container of a service, with the service's user, environment \
             variables, working directory, limits and confinement. Without an instance number, the running instance with the \
             lowest number is used.",
            "The program gets a terminal if standard input and standard output are terminals. It is killed \
             when the container stops or when this command is killed.",
            "Options must precede the service name. The program gets the service's secrets, and its memory counts \
             toward the container's memory-limit. --user root adds no capabilities. Without a terminal, the program \
             gets three pipes, which carry binary data unchanged. The container never receives your own file \
             descriptors.",
            "SIGINT, SIGTERM, SIGHUP and SIGQUIT are forwarded. The program's process group is killed when the program \
             exits, and when the service receives its stop signal. The command needs root, but no running supervisor. \
             Its command line is limited to 4 kB, including the values of --env.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The program succeeded."),
                ("1", "The service is not running, or an option is not allowed."),
                ("2", "Invalid command line."),
                ("126", "The program cannot be executed."),
                ("127", "The program was not found."),
                (
                    "other",
                    "The exit code of the program, or 128 plus the number of the signal that killed it.",
                ),
            ],
        )],
        see_also: &["lithos_cmd(8)", "lithos_ps(8)"],
    },
    ..CliProgramSpec::of::<ExecOptions>("lithos_exec", "runs a program in a running container")
};
