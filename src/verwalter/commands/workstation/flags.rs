//! The options, arguments and exit codes that the workstation commands share.

use common::cli::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, ParsedArgs, PositionalArg,
    PositionalArgArity, ShellCompletionKind,
};

use crate::cluster_directory::clusters;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkstationOption {
    Cluster,
    Json,
    DryRun,
    Force,
    Yes,
    Name,
    Until,
    Certificate,
    PrivateKey,
    AutomaticCertificate,
    Console,
    Message,
    Port,
    To,
    Key,
    KnownHosts,
    NoBrowser,
    Backup,
    AllowEmptyVolumes,
    WithRelease,
    DataOnly,
    RestoreSecrets,
    Archive,
    Branch,
}

pub type WorkstationArgs = ParsedArgs<WorkstationOption>;
pub type WorkstationProgram = CliProgramSpec<WorkstationOption>;
type WorkstationFlag = CliOption<WorkstationOption>;

pub const CLUSTER: WorkstationFlag = clusters::option(WorkstationOption::Cluster);
pub const JSON: WorkstationFlag = CliOption::new(WorkstationOption::Json, &["--json"], "Print JSON");
pub const DRY_RUN: WorkstationFlag =
    CliOption::new(WorkstationOption::DryRun, &["--dry-run"], "Only print the plan");
pub const YES: WorkstationFlag = CliOption::new(
    WorkstationOption::Yes,
    &["-y", "--yes"],
    "Apply the plan without asking",
);
pub const FORCE: WorkstationFlag = CliOption::new(
    WorkstationOption::Force,
    &["--force"],
    "Apply the directory even if that undoes later changes of the cluster's configuration",
);

pub const APP: PositionalArg = PositionalArg {
    completion: crate::completion::APPLICATIONS,
    ..required("APP", "Name of the application")
};

pub const fn required(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Required,
        help,
        completion: ShellCompletionKind::Nothing,
    }
}

pub const fn rest(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        arity: PositionalArgArity::Rest,
        ..required(name, help)
    }
}

pub const fn list_command(about: &'static str) -> CliSubcommandSpec<WorkstationOption> {
    CliSubcommandSpec {
        name: "list",
        about,
        flags: &[CLUSTER, JSON],
        positionals: &[],
    }
}

/// Returns the definition of a command that deploys the configuration.
pub const fn configuring_program(name: &'static str, about: &'static str) -> WorkstationProgram {
    CliProgramSpec {
        manual: ManPageContent {
            section: 1,
            description: &[],
            lists: &[(
                "EXIT STATUS",
                &[
                    ("0", "Done."),
                    ("1", "The change was refused, or no node is reachable."),
                    ("2", "Invalid usage."),
                    (
                        "11",
                        "The change is not active on all nodes. Repeat it with `verwalter apply`.",
                    ),
                ],
            )],
            see_also: &["verwalter(8)"],
        },
        ..CliProgramSpec::new(name, about)
    }
}
