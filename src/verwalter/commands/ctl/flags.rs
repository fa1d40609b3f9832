//! The command line of `verwalter_ctl`.

use common::cli::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};

/// Exit code of `status` if there are errors, and of `diff` and `action --dry-run` if there are differences.
pub const EXIT_PROBLEMS_FOUND: i32 = 10;

/// The command-line options of `verwalter_ctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterCtlOption {
    /// `--node`
    Node,
    /// `--json`
    Json,
    Cluster,
    /// `--cluster-key`
    ClusterKey,
    /// `--follow`
    Follow,
    /// `--all`
    All,
    /// `--dry-run`
    DryRun,
    Verbose,
    /// `--undo`
    Undo,
    MoveData,
    /// `--no-wait`
    NoWait,
    /// `--to`
    To,
    /// `--key`
    Key,
    /// `--known-hosts`
    KnownHosts,
    /// `--audit`
    Audit,
    /// `--application`
    Application,
    /// `--version`
    Version,
    /// `--set`
    Set,
    /// `--sign-key`
    SignKey,
    /// `--wait`
    Wait,
    /// `--rate`
    Rate,
    /// `--configuration`
    Configuration,
    /// `--partial`
    Partial,
    /// `--force`
    Force,
    /// `--release`
    Release,
    /// `--remove`
    Remove,
    DetachVolume,
    AddKey,
    SkipJobs,
    NoBackup,
    KeepData,
    Downgrade,
    /// `--owner`
    Owner,
    /// `--zone`
    Zone,
    /// `--network`
    Network,
    /// `--no-accept`
    NoAccept,
    /// `--no-port-check`
    NoPortCheck,
}

const NODE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Node,
    &["-n", "--node"],
    "Node to query: IP, IP:PORT, or the name of a node in the local cluster (default 127.0.0.1:8379)",
)
.takes("NODE");
const JSON: CliOption<VerwalterCtlOption> =
    CliOption::new(VerwalterCtlOption::Json, &["--json"], "Print JSON");
const CLUSTER: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Cluster,
    &["--cluster"],
    "Name or directory of the cluster to reach through SSH (default on a workstation: ./cluster, or else the default in `verwalter clusters`)",
)
.takes("DIR");
const CLUSTER_KEY: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::ClusterKey,
    &["-k", "--cluster-key"],
    "Cluster key file, if the cluster has a key (default /etc/orchestration.key)",
)
.takes("FILE");
const FOLLOW: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Follow,
    &["-f", "--follow"],
    "Keep printing new lines as they are written",
);
const DRY_RUN: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::DryRun,
    &["--dry-run"],
    "Print what would change without changing anything",
);
const VERBOSE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Verbose,
    &["--verbose"],
    "With --release, show every step and the complete plan",
);
const MOVE_DATA: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::MoveData,
    &["--move-data"],
    "First move the applications' volumes to other nodes (on the owner's workstation)",
);
const UNDO: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Undo,
    &["--undo"],
    "Make the node available for scheduling again",
);
const NO_WAIT: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::NoWait,
    &["--no-wait"],
    "Do not wait until the node is empty",
);
const ALL: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::All,
    &["--all"],
    "Apply to all nodes that have the role",
);

const TO: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::To,
    &["--to"],
    "Any node, as ssh://HOST[:PORT], or as HOST[:PORT] for its unencrypted port 8380. Repeat the option to add fallback nodes",
)
.takes("ADDRESS");
const KNOWN_HOSTS: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::KnownHosts,
    &["--known-hosts"],
    "Accept only the SSH host keys in this file, such as cluster/known_hosts",
)
.takes("FILE");
const AUDIT: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Audit,
    &["--audit"],
    "Print who logged in, deployed, ran commands and requested actions, from all nodes",
);
const KEY: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Key,
    &["--key"],
    "Private OpenSSH ed25519 key, without a passphrase, that is authorized on the nodes",
)
.takes("FILE");
const APPLICATION: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Application,
    &["--application"],
    "Application that the image belongs to, which is also the name of its sandbox",
)
.takes("NAME");
const VERSION: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Version,
    &["--version"],
    "Version name, starting with v and a digit (default: v and the current time, as in v20261224.103105.042)",
)
.takes("NAME");
const SET: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Set,
    &["--set"],
    "Set a variable of this version for the scheduler; `image` is set automatically. NAME/NAME sets a \
     nested variable",
)
.takes("NAME=VALUE");

const SIGN_KEY: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::SignKey,
    &["--sign-key"],
    "Sign the image with this key, for a sandbox that has image-keys",
)
.takes("FILE");
const WAIT: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Wait,
    &["--wait"],
    "How long to wait for the rollout (default 15m). With 0, wait only until the image is replicated",
)
.takes("DURATION");
const RATE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Rate,
    &["--rate"],
    "Limit the upload to this many bytes per second, such as 2M",
)
.takes("SIZE");
const CONFIGURATION: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Configuration,
    &["--configuration"],
    "Deploy configuration instead of an image. Each subdirectory of PATH replaces the directory of that \
     name on all nodes",
);
const FORCE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Force,
    &["--force"],
    "With --configuration, deploy PATH even if that undoes a later change",
);
const PARTIAL: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Partial,
    &["--partial"],
    "With --configuration, keep the existing deploy keys although PATH has no keys/ directory",
);
const RELEASE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Release,
    &["--release"],
    "Deploy the images and variables that this JSON file lists as one release, instead of PATH",
)
.takes("FILE");
const SKIP_JOBS: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::SkipJobs,
    &["--skip-jobs"],
    "With --release, roll out without running the jobs",
);
const NO_BACKUP: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::NoBackup,
    &["--no-backup"],
    "With --release, deploy without a backup before the release",
);
const KEEP_DATA: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::KeepData,
    &["--keep-data"],
    "With --release, do not refill a copy from its parent's latest backup",
);
const DOWNGRADE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Downgrade,
    &["--downgrade-data-stores"],
    "With --release, confirm that a data store moves to an older image",
);
const PLAN_JSON: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Json,
    &["--json"],
    "With --release and --dry-run, print the plan as JSON",
);
const DETACH_VOLUME: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::DetachVolume,
    &["--detach-volume"],
    "With --release, confirm that the release detaches this volume; may be repeated",
)
.takes("NAME");
const ADD_KEY: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::AddKey,
    &["--add-key"],
    "With --configuration, restore the revoked key in keys/NAME.yaml; may be repeated",
)
.takes("NAME");
const REMOVE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Remove,
    &["--remove"],
    "With --configuration, stop and remove this application, whose sandbox file was deleted; may be repeated",
)
.takes("APPLICATION");
const OWNER: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Owner,
    &["--owner"],
    "Public OpenSSH ed25519 key of an owner, who may deploy everything; may be repeated",
)
.takes("FILE");
const ZONE: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Zone,
    &["--zone"],
    "Availability zone of this node, such as a rack or a data center",
)
.takes("NAME");
const NETWORK: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::Network,
    &["--network"],
    "Communicate with other nodes only in this subnet, such as 10.1.0.0/16; may be repeated. join inherits it by default",
)
.takes("CIDR");
const NO_ACCEPT: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::NoAccept,
    &["--no-accept"],
    "Do not copy accept.yaml, because this node has its own or accepts no deployments",
);
const NO_PORT_CHECK: CliOption<VerwalterCtlOption> = CliOption::new(
    VerwalterCtlOption::NoPortCheck,
    &["--no-port-check"],
    "Join even if a firewall blocks ports between this node and others",
);

const ROLE: PositionalArg = PositionalArg {
    name: "ROLE",
    arity: PositionalArgArity::Required,
    help: "Name of the role",
    completion: crate::completion::APPLICATIONS,
};
const OPTIONAL_ROLE: PositionalArg = PositionalArg {
    arity: PositionalArgArity::Optional,
    ..ROLE
};

const fn rest(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Rest,
        help,
        completion: ShellCompletionKind::Nothing,
    }
}

/// The commands, options and manual page of `verwalter_ctl`.
pub const TOOL: CliProgramSpec<VerwalterCtlOption> = CliProgramSpec {
    examples: &[
        "verwalter status",
        "verwalter drain beta",
        "verwalter events --audit",
    ],
    commands: &[
        CliSubcommandSpec {
            name: "status",
            about: "Show the leader, the status of the schedule, and errors",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "roles",
            about: "List roles with their versions, nodes and problems",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[OPTIONAL_ROLE],
        },
        CliSubcommandSpec {
            name: "nodes",
            about: "List nodes with their status and roles",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "images",
            about: "List deployed images, the nodes that have them, and why they are retained",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[PositionalArg {
                name: "APPLICATION",
                help: "List only the images of this application",
                ..OPTIONAL_ROLE
            }],
        },
        CliSubcommandSpec {
            name: "deploy",
            about: "Upload an image or configuration to the cluster and wait for the rollout",
            flags: &[
                APPLICATION,
                TO,
                KEY,
                KNOWN_HOSTS,
                VERSION,
                SET,
                SIGN_KEY,
                WAIT,
                RATE,
                RELEASE,
                DETACH_VOLUME,
                SKIP_JOBS,
                NO_BACKUP,
                KEEP_DATA,
                DOWNGRADE,
                PLAN_JSON,
                CONFIGURATION,
                PARTIAL,
                FORCE,
                REMOVE,
                ADD_KEY,
                DRY_RUN,
                VERBOSE,
            ],
            positionals: &[PositionalArg {
                name: "PATH",
                help: "Image directory, or squashfs or erofs file. With --configuration, the configuration directory",
                completion: ShellCompletionKind::Files,
                ..OPTIONAL_ROLE
            }],
        },
        CliSubcommandSpec {
            name: "init",
            about: "Create a cluster on this node: write the cluster key and options, and start the daemons",
            flags: &[OWNER, NETWORK, ZONE],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "join",
            about: "Join this node to the cluster whose key is in /etc/orchestration.key, and start the daemons",
            flags: &[NETWORK, ZONE, NO_ACCEPT, NO_PORT_CHECK],
            positionals: &[PositionalArg {
                name: "ADDRESS",
                help: "Name or address of any node of the cluster",
                completion: ShellCompletionKind::Nothing,
                ..ROLE
            }],
        },
        CliSubcommandSpec {
            name: "check-ports",
            about: "Check the ports between this node and all others in both directions, and print the missing firewall rules",
            flags: &[JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "events",
            about: "Print the cluster history: leader changes, failures, moves, releases and operator actions",
            flags: &[AUDIT, NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[PositionalArg {
                name: "WORD",
                help: "Print only events that contain this word, such as a role or node name",
                ..OPTIONAL_ROLE
            }],
        },
        CliSubcommandSpec {
            name: "files",
            about: "List nodes whose scheduler, templates or runtime metadata differ from the leader's",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "logs",
            about: "Print the deployment log of a role on one node, or the scheduler's change log if no role is given",
            flags: &[NODE, FOLLOW, CLUSTER, CLUSTER_KEY],
            positionals: &[OPTIONAL_ROLE],
        },
        CliSubcommandSpec {
            name: "action",
            about: "Send an action to the scheduler and print its response",
            flags: &[NODE, DRY_RUN, CLUSTER, CLUSTER_KEY],
            positionals: &[
                ROLE,
                rest(
                    "ACTION",
                    "Action name followed by KEY=VALUE parameters. Alternatively, pass the whole action as \
                    JSON in place of ROLE",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "drain",
            about: "Move all instances off a node and stop scheduling new ones on it",
            flags: &[NODE, MOVE_DATA, UNDO, NO_WAIT, DRY_RUN, CLUSTER, CLUSTER_KEY],
            positionals: &[PositionalArg {
                name: "HOST",
                help: "Node name, as printed by `verwalter nodes`",
                completion: crate::completion::NODES,
                ..ROLE
            }],
        },
        CliSubcommandSpec {
            name: "balance",
            about: "Spread the instances of one role, or of all roles, evenly across the nodes",
            flags: &[NODE, DRY_RUN, CLUSTER, CLUSTER_KEY],
            positionals: &[OPTIONAL_ROLE],
        },
        CliSubcommandSpec {
            name: "retry",
            about: "Retry the version of a role that was rolled back",
            flags: &[NODE, CLUSTER, CLUSTER_KEY],
            positionals: &[ROLE],
        },
        CliSubcommandSpec {
            name: "diff",
            about: "Compare an earlier schedule with the current one, or two earlier schedules",
            flags: &[NODE, JSON, CLUSTER, CLUSTER_KEY],
            positionals: &[rest(
                "BACKUP",
                "Backup names from `verwalter diff list` (default: the latest backup that differs)",
            )],
        },
        CliSubcommandSpec {
            name: "rollback",
            about: "Restore an earlier schedule of the whole cluster; the scheduler continues from it",
            flags: &[NODE, CLUSTER, CLUSTER_KEY],
            positionals: &[PositionalArg {
                name: "BACKUP",
                help: "Backup name, as printed by `verwalter diff list` on the leader",
                completion: ShellCompletionKind::Nothing,
                ..ROLE
            }],
        },
        CliSubcommandSpec {
            name: "render",
            about: "Render a role again from the current schedule",
            flags: &[NODE, ALL, CLUSTER, CLUSTER_KEY],
            positionals: &[ROLE],
        },
        CliSubcommandSpec {
            name: "restore",
            about: "Restore the previous rendered state of a role (not an application) until the schedule changes it",
            flags: &[NODE, ALL, CLUSTER, CLUSTER_KEY],
            positionals: &[ROLE],
        },
        CliSubcommandSpec {
            name: "login",
            about: "Print a URL that logs a browser in to the web UIs of the whole cluster for 12 hours",
            flags: &[NODE, CLUSTER_KEY],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "rotate-key",
            about: "Replace the cluster key. On a node, print the commands that do so",
            flags: &[NODE, CLUSTER, CLUSTER_KEY],
            positionals: &[rest(
                "LOST",
                "On a node, lost or compromised nodes that must not receive the new key",
            )],
        },
    ],
    value_completions: &[
        ("FILE", ShellCompletionKind::Files),
        ("NODE", crate::completion::NODES),
    ],
    manual: ManPageContent {
        section: 1,
        description: &[include_str!("manual.txt")],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                ("1", "The node is unreachable or rejected the request."),
                ("2", "Invalid usage."),
                (
                    "10",
                    "status: there are errors. diff, files: there are differences. --dry-run: something \
                    would change. drain: some instances cannot be moved. deploy: the version was rolled \
                    back, or its job failed. check-ports: a port is blocked or cannot be checked.",
                ),
                (
                    "11",
                    "deploy: the wait timed out, the rollout was stuck on an error for a minute, or a newer \
                    version superseded this one. deploy --configuration: there is no leader, the scheduler or a role fails, or \
                    a node may still accept a revoked key.",
                ),
            ],
        )],
        see_also: &["verwalter(8)", "verwalter_plan(1)"],
    },
    ..CliProgramSpec::new("verwalter_ctl", "queries and controls a verwalter cluster")
};
