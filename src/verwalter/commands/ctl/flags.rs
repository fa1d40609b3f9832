//! The command line of `verwalter_ctl`.

use std::path::PathBuf;

use common::application::command_line::{APPLICATIONS, file_option};
use common::application::deploy_arguments::DeployArguments;
use common::cli::{
    CliOption, CliProgramSpec, GivenOptions, ManPageContent, PositionalArg, flag, option, options, positional,
};

use crate::cluster_directory::clusters::CLUSTER;
use crate::completion::NODES;

/// Exit code of `status` if there are errors, and of `diff` and `action --dry-run` if there are differences.
pub const EXIT_PROBLEMS_FOUND: i32 = 10;

const NODE: CliOption = option(&["-n", "--node"], "NODE")
    .help("Node to query: IP, IP:PORT, or the name of a node in the local cluster (default 127.0.0.1:8379)")
    .complete(NODES);
const JSON: CliOption = flag(&["--json"]).help("Print JSON");
const CLUSTER_KEY: CliOption = file_option(&["-k", "--cluster-key"])
    .help("Cluster key file, if the cluster has a key (default /etc/orchestration.key)");
const DRY_RUN: CliOption = flag(&["--dry-run"]).help("Print what would change without changing anything");
const ROLE: PositionalArg = positional("ROLE").help("Name of the role").complete(APPLICATIONS);

options! {
    pub enum CtlCommand {
        /// Show the leader, the status of the schedule, and errors
        "status" => Status(ReportOptions),
        /// List roles with their versions, nodes and problems
        "roles" => Roles(RolesOptions),
        /// List nodes with their status and roles
        "nodes" => Nodes(ReportOptions),
        /// List deployed images, the nodes that have them, and why they are retained
        "images" => Images(ImagesOptions),
        /// Upload an image or configuration to the cluster and wait for the rollout
        "deploy" => Deploy(DeployOptions),
        /// Create a cluster on this node: write the cluster key and options, and start the daemons
        "init" => Init(InitOptions),
        /// Join this node to the cluster whose key is in /etc/orchestration.key, and start the daemons
        "join" => Join(JoinOptions),
        /// Check the ports between this node and all others in both directions, and print the missing firewall rules
        "check-ports" => CheckPorts(CheckPortsOptions),
        /// Print the cluster history: leader changes, failures, moves, releases and operator actions
        "events" => Events(EventsOptions),
        /// List nodes whose scheduler, templates or runtime metadata differ from the leader's
        "files" => Files(ReportOptions),
        /// Print the deployment log of a role on one node, or the scheduler's change log if no role is given
        "logs" => Logs(LogsOptions),
        /// Send an action to the scheduler and print its response
        "action" => Action(ActionOptions),
        /// Move all instances off a node and stop scheduling new ones on it
        "drain" => Drain(DrainOptions),
        /// Spread the instances of one role, or of all roles, evenly across the nodes
        "balance" => Balance(BalanceOptions),
        /// Retry the version of a role that was rolled back
        "retry" => Retry(RetryOptions),
        /// Compare an earlier schedule with the current one, or two earlier schedules
        "diff" => Diff(DiffOptions),
        /// Restore an earlier schedule of the whole cluster; the scheduler continues from it
        "rollback" => Rollback(RollbackOptions),
        /// Render a role again from the current schedule
        "render" => Render(RenderOptions),
        /// Restore the previous rendered state of a role (not an application) until the schedule changes it
        "restore" => Restore(RenderOptions),
        /// Print a URL that logs a browser in to the web UIs of the whole cluster for 12 hours
        "login" => Login(LoginOptions),
        /// Replace the cluster key. On a node, print the commands that do so
        "rotate-key" => RotateKey(RotateKeyOptions),
    }
}

options! {
    /// Selects between a login through SSH and the cluster key.
    pub struct Credentials {
        /// Name or directory of the cluster to reach through SSH (default on a workstation: ./cluster, or else the
        /// default in `verwalter clusters`)
        cluster: Option<String> = option(&["--cluster"], "DIR").complete(CLUSTER.completion),
        cluster_key: Option<PathBuf> = CLUSTER_KEY,
    }

    pub struct ReportOptions {
        node: Option<String> = NODE,
        json: bool = JSON,
        credentials: Credentials,
    }

    pub struct RolesOptions {
        report: ReportOptions,
        role: Option<String> = ROLE,
    }

    pub struct ImagesOptions {
        report: ReportOptions,
        /// List only the images of this application
        application: Option<String> = positional("APPLICATION").complete(APPLICATIONS),
    }

    pub struct DeployOptions {
        arguments: DeployArguments,
        given: GivenOptions,
    }

    pub struct NodeLocation {
        /// Communicate with other nodes only in this subnet, such as 10.1.0.0/16; may be repeated. join inherits it
        /// by default
        networks: Vec<String> = option(&["--network"], "CIDR"),
        /// Availability zone of this node, such as a rack or a data center
        zone: Option<String> = option(&["--zone"], "NAME"),
    }

    pub struct InitOptions {
        /// Public OpenSSH ed25519 key of an owner, who may deploy everything; may be repeated
        owners: Vec<String> = file_option(&["--owner"]),
        location: NodeLocation,
    }

    pub struct JoinOptions {
        location: NodeLocation,
        /// Do not copy accept.yaml, because this node has its own or accepts no deployments
        no_accept: bool = flag(&["--no-accept"]),
        /// Join even if a firewall blocks ports between this node and others
        no_port_check: bool = flag(&["--no-port-check"]),
        /// Name or address of any node of the cluster
        address: String = positional("ADDRESS"),
    }

    pub struct CheckPortsOptions {
        json: bool = JSON,
        credentials: Credentials,
    }

    pub struct EventsOptions {
        /// Print who logged in, deployed, ran commands and requested actions, from all nodes
        audit: bool = flag(&["--audit"]),
        report: ReportOptions,
        /// Print only events that contain this word, such as a role or node name
        word: Option<String> = positional("WORD").complete(APPLICATIONS),
    }

    pub struct LogsOptions {
        node: Option<String> = NODE,
        /// Keep printing new lines as they are written
        follow: bool = flag(&["-f", "--follow"]),
        credentials: Credentials,
        role: Option<String> = ROLE,
    }

    pub struct ActionOptions {
        node: Option<String> = NODE,
        dry_run: bool = DRY_RUN,
        credentials: Credentials,
        role: String = ROLE,
        /// Action name followed by KEY=VALUE parameters. Alternatively, pass the whole action as JSON in place of
        /// ROLE
        words: Vec<String> = positional("ACTION"),
    }

    pub struct DrainOptions {
        node: Option<String> = NODE,
        /// First move the applications' volumes to other nodes (on the owner's workstation)
        moves_data: bool = flag(&["--move-data"]),
        /// Make the node available for scheduling again
        undo: bool = flag(&["--undo"]),
        /// Do not wait until the node is empty
        no_wait: bool = flag(&["--no-wait"]),
        dry_run: bool = DRY_RUN,
        credentials: Credentials,
        /// Node name, as printed by `verwalter nodes`
        host: String = positional("HOST").complete(NODES),
    }

    pub struct BalanceOptions {
        node: Option<String> = NODE,
        dry_run: bool = DRY_RUN,
        credentials: Credentials,
        role: Option<String> = ROLE,
    }

    pub struct RetryOptions {
        node: Option<String> = NODE,
        credentials: Credentials,
        role: String = ROLE,
    }

    pub struct DiffOptions {
        report: ReportOptions,
        /// Backup names from `verwalter diff list` (default: the latest backup that differs)
        backups: Vec<String> = positional("BACKUP"),
    }

    pub struct RollbackOptions {
        node: Option<String> = NODE,
        credentials: Credentials,
        /// Backup name, as printed by `verwalter diff list` on the leader
        backup: String = positional("BACKUP"),
    }

    pub struct RenderOptions {
        node: Option<String> = NODE,
        /// Apply to all nodes that have the role
        all: bool = flag(&["--all"]),
        credentials: Credentials,
        role: String = ROLE,
    }

    pub struct LoginOptions {
        node: Option<String> = NODE,
        cluster_key: Option<PathBuf> = CLUSTER_KEY,
    }

    pub struct RotateKeyOptions {
        node: Option<String> = NODE,
        credentials: Credentials,
        /// On a node, lost or compromised nodes that must not receive the new key
        lost: Vec<String> = positional("LOST"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &[
        "verwalter status",
        "verwalter drain beta",
        "verwalter events --audit",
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
    ..CliProgramSpec::of::<CtlCommand>("verwalter_ctl", "queries and controls a verwalter cluster")
};
