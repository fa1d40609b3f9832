//! `verwalter alerts` and `read-token`, which run cantal's own commands on a node.

use common::cli::{CliProgramSpec, ManPageContent, option, options, positional};
use verwalter_model::failure::{CommandResult, check_exit_code, run_command};
use verwalter_node::host::programs::exit_code;
use verwalter_node::ssh_access::owner_commands;

use super::flags::{ClusterOption, ListOptions};
use super::session;
use crate::transport::openssh::spawn_error;

options! {
    enum AlertsCommand {
        /// List the firing alerts and the silences of all nodes (default)
        "list" => List(ListOptions),
        /// Suppress notifications for some time
        "silence" => Silence(SilenceOptions),
        /// End a silence early
        "unsilence" => Unsilence(UnsilenceOptions),
        /// Send a test alert from every node, and fail unless all are delivered
        "test" => Test(ClusterOption),
    }
}

options! {
    struct SilenceOptions {
        /// The reason for the silence
        comment: Option<String> = option(&["--comment"], "TEXT"),
        cluster: ClusterOption,
        /// Length of the silence, such as 2h
        duration: String = positional("DURATION"),
        /// Silence only the matching alerts, such as node=beta or rule=disk-full
        matchers: Vec<String> = positional("NAME=VALUE"),
    }

    struct UnsilenceOptions {
        cluster: ClusterOption,
        /// ID of the silence
        id: String = positional("ID"),
    }
}

pub const ALERTS: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter alerts test"],
    manual: ManPageContent {
        section: 1,
        description: &[],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done. list: no alert is firing."),
                ("1", "The command failed. list: a warning is firing."),
                ("2", "Invalid usage. list: a critical alert is firing."),
                ("3", "list: the alerts of a node are unknown."),
            ],
        )],
        see_also: &["cantal(1)"],
    },
    ..CliProgramSpec::of::<AlertsCommand>("verwalter alerts", "lists and silences the alerts of the cluster")
};

pub const READ_TOKEN: CliProgramSpec = CliProgramSpec::of::<ClusterOption>(
    "verwalter read-token",
    "prints the token with which Prometheus reads the metrics",
);

pub fn alerts() -> i32 {
    run_command(&ALERTS, |command| match command {
        AlertsCommand::List(options) => {
            let mut command = vec!["cantal", "alerts", "--cluster"];
            command.extend(options.json.then_some("--json"));
            run(options.cluster.name.as_deref(), &command)
        }
        AlertsCommand::Silence(options) => {
            let comment = options.comment.map(|text| format!("--comment={text}"));
            let mut command = vec!["cantal", "silence"];
            let words = comment.iter().chain([&options.duration]).chain(&options.matchers);
            command.extend(words.map(String::as_str));
            run(options.cluster.name.as_deref(), &command)
        }
        AlertsCommand::Unsilence(options) => run(
            options.cluster.name.as_deref(),
            &["cantal", "unsilence", &options.id],
        ),
        AlertsCommand::Test(cluster) => run(cluster.name.as_deref(), &["cantal", "test-alert"]),
    })
}

pub fn read_token() -> i32 {
    run_command(&READ_TOKEN, |cluster: ClusterOption| {
        run(cluster.name.as_deref(), &["cantal", "read-token"])
    })
}

pub(super) fn run(selected: Option<&str>, command: &[&str]) -> CommandResult {
    let connection = session::connect(selected)?;
    let mut ssh = session::transport(&connection)?.entry_command(&owner_commands::encode(command), false)?;
    let status = ssh.stdin(std::process::Stdio::null()).status();
    check_exit_code(exit_code(status.map_err(spawn_error)?))
}
