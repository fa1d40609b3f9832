//! The command line definition of `verwalter_simulate`.

use std::path::PathBuf;

use common::cli::{CliProgramSpec, ManPageContent, ShellCompletionKind, flag, option, options, positional};

/// The exit code for a failed expectation or a scheduler error.
pub const EXIT_FAILED: i32 = 10;

options! {
    pub struct SimulateOptions {
        config_dir: PathBuf = crate::plan::flags::CONFIG_DIR,
        /// Print only failed expectations
        quiet: bool = flag(&["-q", "--quiet"]),
        /// Print the result as one JSON object
        json: bool = flag(&["--json"]),
        /// Seed for `random` lines that do not set their own
        seed: Option<String> = option(&["--seed"], "NUMBER"),
        /// Scenario file with one event per line
        script: String = positional("script").complete(ShellCompletionKind::Files),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 1,
        description: &[
            "Runs a scheduler against a simulated cluster. The script stops and starts nodes, the \
             scheduler reacts as it would in a real cluster, and the changes are printed. No daemon or \
             network is needed.",
            "If a random scenario violates an `always` or `never` condition, it is reduced to the shortest \
             script that still fails, and that script is printed.",
        ],
        lists: &[
            (
                "SCRIPT",
                &[
                    (
                        "machines NAME…",
                        "Declare the nodes, which all start up. This must be the first line. In any list of \
                        names, rack{1..20} expands to twenty names.",
                    ),
                    ("stop NAME…, start NAME…", "Power nodes off or on."),
                    (
                        "split NAME…, heal",
                        "Partition these nodes from the others, or end the partition. A | between names \
                        creates more partitions. Only a partition with a quorum (more than half of all \
                        nodes, including stopped ones) schedules. Instances in other partitions keep \
                        running.",
                    ),
                    (
                        "allow-minority-cluster",
                        "From this line on, every partition schedules, as with the daemon option of this \
                        name. After `heal`, the scheduler receives the schedules of all partitions.",
                    ),
                    ("action JSON", "Send an action to the scheduler."),
                    ("runtime JSON", "Add runtime metadata, such as a new version."),
                    ("wait SECONDS", "Advance the simulated time."),
                    (
                        "expect ROLE/DAEMON >= N",
                        "Check the number of instances on running nodes. ROLE alone counts nodes. The \
                        operators = and <= also work.",
                    ),
                    (
                        "always ROLE/DAEMON >= N",
                        "Like `expect`, but checked after every following line.",
                    ),
                    (
                        "never ROLE/DAEMON >= N",
                        "The condition must be false from this line on, even while nodes are still applying \
                        a schedule. In any condition, ROLE/DAEMON@NODE counts the instances on one node.",
                    ),
                    (
                        "quick EVENT",
                        "Run the event and the scheduler once, and continue before all nodes have applied \
                        the result.",
                    ),
                    (
                        "random COUNT [seed N] [down M]",
                        "Run COUNT random scenarios that stop and start nodes. At most M nodes are stopped \
                        or partitioned at a time. By default, the limit is the most that preserves a \
                        quorum.",
                    ),
                    (
                        "perhaps EVENT",
                        "Allow this stop, split, action or runtime event in random scenarios. `perhaps \
                        split` without names partitions random nodes.",
                    ),
                ],
            ),
            (
                "EXIT STATUS",
                &[
                    ("0", "All expectations were met."),
                    ("1", "The script is missing or invalid."),
                    ("2", "Invalid usage."),
                    (
                        "10",
                        "An expectation was not met, or the scheduler failed. The output names the line.",
                    ),
                ],
            ),
        ],
        see_also: &["verwalter_plan(1)", "verwalter(8)"],
    },
    ..CliProgramSpec::of::<SimulateOptions>(
        "verwalter_simulate",
        "runs a scheduler against a simulated cluster",
    )
};
