//! The command line of `verwalter app`.

use common::cli::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};
use common::container::overrides;

/// The command-line options of `verwalter app`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterAppOption {
    To,
    Key,
    KnownHosts,
    NoCompression,
    Json,
    NoStream,
    Files,
    Follow,
    Tail,
    Since,
    Until,
    Timestamps,
    NoLogPrefix,
    User,
    Env,
    WorkDir,
    Wait,
    AttachVolume,
    DetachVolume,
    DowngradeDataStores,
    RestoreSecrets,
    DryRun,
    Verbose,
    Check,
    From,
    At,
    OtherVolumes,
    Volume,
    Download,
    Delete,
    Undo,
    Yes,
    AllowEmptyVolumes,
    Unsealed,
    WithRelease,
    DataOnly,
}

const TO: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::To,
    &["--to"],
    "Any node, as ssh://HOST[:PORT], or as HOST[:PORT] for its unencrypted port 8380. Repeat the option to add fallback nodes (default: the cluster of this workstation)",
)
.takes("ADDRESS");
const KNOWN_HOSTS: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::KnownHosts,
    &["--known-hosts"],
    "Accept only the SSH host keys in this file, such as cluster/known_hosts",
)
.takes("FILE");
const KEY: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Key,
    &["--key"],
    "Private deploy key of the application, or an owner's key",
)
.takes("FILE");
const JSON: CliOption<VerwalterAppOption> =
    CliOption::new(VerwalterAppOption::Json, &["--json"], "Print JSON");
const NO_STREAM: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::NoStream,
    &["--no-stream"],
    "Print once, even on a terminal",
);
const FILES: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Files,
    &["--files"],
    "Also ask every node about the files that the instances have outside volumes",
);
const FOLLOW: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Follow,
    &["-f", "--follow"],
    "Keep printing new lines as they are written",
);
const TAIL: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Tail,
    &["--tail"],
    "Number of recent lines to print, or all (default 100, or all with --since)",
)
.takes("N");
const SINCE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Since,
    &["--since"],
    "Print the lines since this time, such as 10m, 2h, 2026-12-24 or 2026-12-24T18:00:00Z",
)
.takes("TIME");
const PAGES_SINCE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Since,
    &["--since"],
    "List the failing, slowest and busiest pages since this time, such as 2h, 30d or 2026-12-24",
)
.takes("TIME");
const UNTIL: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Until,
    &["--until"],
    "Print the lines up to this time, in the same forms as --since",
)
.takes("TIME");
const NO_LOG_PREFIX: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::NoLogPrefix,
    &["--no-log-prefix"],
    "Print only the output, without times, nodes, instances, starts and exits",
);
const TIMESTAMPS: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Timestamps,
    &["--timestamps"],
    "Print the times even with --no-log-prefix",
);
const PROGRAM_OPTIONS: &[CliOption<VerwalterAppOption>] = &[
    TO,
    KEY,
    KNOWN_HOSTS,
    overrides::user_option(VerwalterAppOption::User),
    overrides::env_option(VerwalterAppOption::Env),
    overrides::work_dir_option(VerwalterAppOption::WorkDir),
];
const WAIT: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Wait,
    &["--wait"],
    "How long to wait for the rollout (default 15m)",
)
.takes("DURATION");
const DETACH_VOLUME: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::DetachVolume,
    &["--detach-volume"],
    "Confirm that the release detaches this volume; may be repeated",
)
.takes("NAME");
const ATTACH_VOLUME: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::AttachVolume,
    &["--attach-volume"],
    "Confirm that the rollback returns to this detached volume; may be repeated",
)
.takes("NAME");
const DOWNGRADE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::DowngradeDataStores,
    &["--downgrade-data-stores"],
    "Also restore the older images of databases and other data stores",
);
const RESTORE_SECRETS: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::RestoreSecrets,
    &["--restore-secrets"],
    "Also restore the earlier values of secrets that have been replaced",
);
const DRY_RUN: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::DryRun,
    &["--dry-run"],
    "Print the plan without changing anything",
);
const VERBOSE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Verbose,
    &["--verbose"],
    "Show every step and the complete plan",
);
const CHECK: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Check,
    &["--check"],
    "Also read all stored backups to find damage, and prune them",
);
const FROM: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::From,
    &["--from"],
    "Restore a backup of this application",
)
.takes("APP");
const AT: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::At,
    &["--at"],
    "Use PostgreSQL's data as of this time, such as 10m or 2026-12-24T18:00:00Z",
)
.takes("TIME");
const OTHER_VOLUMES: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::OtherVolumes,
    &["--other-volumes"],
    "With --at, `keep` the volumes without PostgreSQL, or take their previous `backup`",
)
.takes("CHOICE");
const VOLUME: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Volume,
    &["--volume"],
    "Replace only this volume; may be repeated",
)
.takes("NAME");
const DOWNLOAD: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Download,
    &["--download"],
    "Write this file of a backup to standard output, or this directory as a tar archive",
)
.takes("VOLUME/PATH");
const DELETE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Delete,
    &["--delete"],
    "Delete the files instead",
);
const UNDO: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Undo,
    &["--undo"],
    "Return to the volumes that the last restore has replaced",
);
const ALLOW_EMPTY_VOLUMES: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::AllowEmptyVolumes,
    &["--allow-empty-volumes"],
    "Let the volumes that the backup lacks start empty",
);
const UNSEALED: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Unsealed,
    &["--unsealed"],
    "With --from, accept that the application can repeat the other one's payments and mail",
);
const WITH_RELEASE: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::WithRelease,
    &["--with-release"],
    "Return to the data's release without asking (the default with --yes)",
);
const DATA_ONLY: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::DataOnly,
    &["--data-only"],
    "Keep the running release, even if the data belongs to another one",
);
const YES: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Yes,
    &["-y", "--yes"],
    "Do not ask for confirmation",
);
const NO_COMPRESSION: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::NoCompression,
    &["--no-compression"],
    "Turn off SSH's compression, for uploads that are already compressed",
);
const JSON_SECRETS: CliOption<VerwalterAppOption> = CliOption::new(
    VerwalterAppOption::Json,
    &["--json"],
    "Read a JSON object of names and exact values, and print it with encrypted values",
);

const fn argument(name: &'static str, arity: PositionalArgArity, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity,
        help,
        completion: ShellCompletionKind::Nothing,
    }
}

pub(super) const fn required(name: &'static str, help: &'static str) -> PositionalArg {
    argument(name, PositionalArgArity::Required, help)
}

const fn optional(name: &'static str, help: &'static str) -> PositionalArg {
    argument(name, PositionalArgArity::Optional, help)
}

const APP: PositionalArg = PositionalArg {
    completion: crate::completion::APPLICATIONS,
    ..required("APP", "Name of the application")
};
const SERVICES: PositionalArg = argument("SERVICE", PositionalArgArity::Rest, "Services (default: all)");

/// The commands, options and manual page of `verwalter app`.
pub const TOOL: CliProgramSpec<VerwalterAppOption> = CliProgramSpec {
    commands: &[
        CliSubcommandSpec {
            name: "ps",
            about: "List the services and jobs with their nodes and states",
            flags: &[TO, KEY, KNOWN_HOSTS, JSON],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "top",
            about: "Show the requests, and each instance's resource usage and states",
            flags: &[TO, KEY, KNOWN_HOSTS, JSON, NO_STREAM, PAGES_SINCE],
            positionals: &[APP, SERVICES],
        },
        CliSubcommandSpec {
            name: "releases",
            about: "List the releases with their commits, authors and results",
            flags: &[TO, KEY, KNOWN_HOSTS, JSON],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "logs",
            about: "Print the output of all instances on all nodes",
            flags: &[
                TO,
                KEY,
                KNOWN_HOSTS,
                FOLLOW,
                TAIL,
                SINCE,
                UNTIL,
                NO_LOG_PREFIX,
                TIMESTAMPS,
            ],
            positionals: &[
                APP,
                argument(
                    "PROCESS",
                    PositionalArgArity::Rest,
                    "Print only the output of these services, jobs or commands; @requests selects the HTTPS requests",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "run",
            about: "Run a command in a new container of the current release",
            flags: PROGRAM_OPTIONS,
            positionals: &[
                APP,
                required("COMMAND", "Name of a command of the release"),
                argument(
                    "ARG",
                    PositionalArgArity::Rest,
                    "Arguments for the command, which are passed on unchanged",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "exec",
            about: "Run a program in a running instance of a service",
            flags: PROGRAM_OPTIONS,
            positionals: &[
                APP,
                required("SERVICE", "Name of the service, or SERVICE.N for one instance"),
                required("PROGRAM", "Program to run"),
                argument("ARG", PositionalArgArity::Rest, "Arguments for the program"),
            ],
        },
        CliSubcommandSpec {
            name: "port-forward",
            about: "Connect a local port to a service",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[
                APP,
                required("SERVICE", "Name of the service"),
                super::port_forward::PORTS,
            ],
        },
        CliSubcommandSpec {
            name: "rollback",
            about: "Deploy an earlier release again, without running its jobs",
            flags: &[
                TO,
                KEY,
                KNOWN_HOSTS,
                WAIT,
                DETACH_VOLUME,
                ATTACH_VOLUME,
                DOWNGRADE,
                RESTORE_SECRETS,
                DRY_RUN,
                JSON,
                VERBOSE,
            ],
            positionals: &[
                APP,
                optional("VERSION", "Release to return to (default: the previous release)"),
            ],
        },
        CliSubcommandSpec {
            name: "cancel",
            about: "Cancel the release in progress, or stop a running job",
            flags: &[TO, KEY, KNOWN_HOSTS, WAIT],
            positionals: &[APP, optional("JOB", "Job or scheduled command to stop")],
        },
        CliSubcommandSpec {
            name: "restart",
            about: "Restart services with a rolling update",
            flags: &[TO, KEY, KNOWN_HOSTS, WAIT],
            positionals: &[APP, optional("SERVICE", "Restart only this service")],
        },
        CliSubcommandSpec {
            name: "stop",
            about: "Stop services, and keep their secrets, volumes and addresses",
            flags: &[TO, KEY, KNOWN_HOSTS, WAIT],
            positionals: &[APP, SERVICES],
        },
        CliSubcommandSpec {
            name: "start",
            about: "Start stopped services",
            flags: &[TO, KEY, KNOWN_HOSTS, WAIT],
            positionals: &[APP, SERVICES],
        },
        CliSubcommandSpec {
            name: "backup",
            about: "Back up the volumes now",
            flags: &[TO, KEY, KNOWN_HOSTS, CHECK],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "backups",
            about: "List the backups of the volumes",
            flags: &[TO, KEY, KNOWN_HOSTS, JSON, DOWNLOAD, AT, OTHER_VOLUMES],
            positionals: &[
                APP,
                optional("ID", "With --download, the backup to read (default: the latest)"),
            ],
        },
        CliSubcommandSpec {
            name: "restore",
            about: "Replace the volumes with a backup",
            flags: &[
                TO,
                KEY,
                KNOWN_HOSTS,
                FROM,
                AT,
                OTHER_VOLUMES,
                VOLUME,
                UNDO,
                WITH_RELEASE,
                DATA_ONLY,
                RESTORE_SECRETS,
                ALLOW_EMPTY_VOLUMES,
                UNSEALED,
                YES,
            ],
            positionals: &[
                APP,
                optional(
                    "ID",
                    "Backup to restore, or restore to undo (default: the latest)",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "set-aside",
            about: "Write the files of a replaced instance to standard output as a tar archive",
            flags: &[TO, KEY, KNOWN_HOSTS, DELETE],
            positionals: &[APP, required("ID", "Name of the files, as ps prints it")],
        },
        CliSubcommandSpec {
            name: "dump",
            about: "Write a backup to standard output as a tar archive, or with --at the files that the log changes",
            flags: &[TO, KEY, KNOWN_HOSTS, AT],
            positionals: &[APP, required("ID", "Backup to download")],
        },
        CliSubcommandSpec {
            name: "architecture",
            about: "Print the CPU architecture to build the next release for",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "describe",
            about: "Print the running release with its processes and volumes as JSON",
            flags: &[TO, KEY, KNOWN_HOSTS, FILES],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "fingerprint-key",
            about: "Print the key that compares the application's secrets as JSON. Keep it as private as the secrets",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "encrypt",
            about: "Encrypt standard input as a secret of the application",
            flags: &[TO, KEY, KNOWN_HOSTS, JSON_SECRETS],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "decrypt",
            about: "Decrypt a JSON object of secrets on standard input (called by vagga)",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "conflicts",
            about: "Compare the checkouts with the files of a new release (called by vagga)",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[APP],
        },
        CliSubcommandSpec {
            name: "preload",
            about: "Upload a registry image's files before the first release (called by vagga)",
            flags: &[TO, KEY, KNOWN_HOSTS],
            positionals: &[
                APP,
                required("DIGEST", "Digest of the image"),
                required("DIR", "Directory with its files"),
            ],
        },
        CliSubcommandSpec {
            name: "connect",
            about: "Share one SSH connection between several commands (called by vagga)",
            flags: &[TO, KEY, KNOWN_HOSTS, NO_COMPRESSION],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "authorized-keys",
            about: "On a node, print the keys that may log in as the user app (called by sshd)",
            flags: &[],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "enter",
            about: "On a node, serve a request of the user app (called by sshd)",
            flags: &[],
            positionals: &[required("KEY", "Fingerprint of the key that logged in")],
        },
    ],
    stop_at_first_positional: true,
    value_completions: &[("FILE", ShellCompletionKind::Files)],
    manual: ManPageContent {
        section: 1,
        description: &[include_str!("manual.txt")],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                (
                    "1",
                    "No node is reachable, or the request was rejected. logs: the log of a node is missing.",
                ),
                ("2", "Invalid usage."),
                (
                    "10",
                    "rollback, restart, start: the release failed and was rolled back.",
                ),
                (
                    "11",
                    "rollback, cancel, restart, stop, start, restore: the wait timed out.",
                ),
                ("255", "run, exec: the ssh connection failed."),
                ("other", "run, exec: the exit code of the command."),
            ],
        )],
        see_also: &["verwalter(8)", "verwalter_ctl(1)"],
    },
    ..CliProgramSpec::new("verwalter app", "manages a deployed application")
};
