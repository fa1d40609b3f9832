//! The options, arguments and exit codes that the workstation commands share.

pub use common::application::command_line::APP;
use common::cli::{CliOption, CliOptions, CliProgramSpec, ManPageContent, flag, options};

use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::clusters::CLUSTER;

pub const JSON: CliOption = flag(&["--json"]).help("Print JSON");
pub const YES: CliOption = flag(&["-y", "--yes"]).help("Apply the plan without asking");
pub const DRY_RUN: CliOption = flag(&["--dry-run"]).help("Only print the plan");
pub const FORCE: CliOption = flag(&["--force"])
    .help("Apply the directory even if that undoes later changes of the cluster's configuration");

options! {
    pub struct ClusterOption {
        name: Option<String> = CLUSTER,
    }

    pub struct ListOptions {
        cluster: ClusterOption,
        json: bool = JSON,
    }

    /// The options of a command that deploys the configuration.
    #[derive(Default)]
    pub struct ChangeOptions {
        dry_run: bool = DRY_RUN,
        force: bool = FORCE,
    }
}

impl ClusterOption {
    pub fn select(&self) -> Result<OwnedCluster, String> {
        OwnedCluster::select(self.name.as_deref())
    }
}

/// Returns the definition of a command that deploys the configuration.
pub const fn configuring_program<T: CliOptions>(name: &'static str, about: &'static str) -> CliProgramSpec {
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
        ..CliProgramSpec::of::<T>(name, about)
    }
}
