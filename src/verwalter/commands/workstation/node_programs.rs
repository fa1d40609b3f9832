//! `verwalter alerts` and `read-token`, which run cantal's own commands on a node.

use common::cli::{CliOption, CliSubcommandSpec, ManPageContent};
use verwalter_model::failure::{CommandResult, check_exit_code, run_command};
use verwalter_node::host::programs::exit_code;
use verwalter_node::ssh_access::owner_commands;

use super::flags::{CLUSTER, WorkstationOption, WorkstationProgram, list_command, required, rest};
use super::session;
use crate::transport::openssh::spawn_error;

pub const ALERTS: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter alerts test"],
    commands: &[
        list_command("List the firing alerts and the silences of all nodes (default)"),
        CliSubcommandSpec {
            name: "silence",
            about: "Suppress notifications for some time",
            flags: &[
                CliOption::new(
                    WorkstationOption::Message,
                    &["--comment"],
                    "The reason for the silence",
                )
                .takes("TEXT"),
                CLUSTER,
            ],
            positionals: &[
                required("DURATION", "Length of the silence, such as 2h"),
                rest(
                    "NAME=VALUE",
                    "Silence only the matching alerts, such as node=beta or rule=disk-full",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "unsilence",
            about: "End a silence early",
            flags: &[CLUSTER],
            positionals: &[required("ID", "ID of the silence")],
        },
        CliSubcommandSpec {
            name: "test",
            about: "Send a test alert from every node, and fail unless all are delivered",
            flags: &[CLUSTER],
            positionals: &[],
        },
    ],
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
    ..WorkstationProgram::new("verwalter alerts", "lists and silences the alerts of the cluster")
};

pub const READ_TOKEN: WorkstationProgram = WorkstationProgram {
    flags: &[CLUSTER],
    ..WorkstationProgram::new(
        "verwalter read-token",
        "prints the token with which Prometheus reads the metrics",
    )
};

pub fn alerts() -> i32 {
    run_command(&ALERTS, |parsed| {
        let mut command = match parsed.positional(0) {
            "list" => vec!["cantal", "alerts", "--cluster"],
            "test" => vec!["cantal", "test-alert"],
            verb => vec!["cantal", verb],
        };
        let comment = parsed
            .last(WorkstationOption::Message)
            .map(|text| format!("--comment={text}"));
        command.extend(comment.as_deref());
        command.extend(parsed.has(WorkstationOption::Json).then_some("--json"));
        command.extend(parsed.positionals_from(1).iter().map(String::as_str));
        run(parsed.last(WorkstationOption::Cluster), &command)
    })
}

pub fn read_token() -> i32 {
    run_command(&READ_TOKEN, |parsed| {
        run(parsed.last(WorkstationOption::Cluster), &["cantal", "read-token"])
    })
}

pub(super) fn run(selected: Option<&str>, command: &[&str]) -> CommandResult {
    let connection = session::connect(selected)?;
    let mut ssh = session::transport(&connection)?.entry_command(&owner_commands::encode(command), false)?;
    let status = ssh.stdin(std::process::Stdio::null()).status();
    check_exit_code(exit_code(status.map_err(spawn_error)?))
}
