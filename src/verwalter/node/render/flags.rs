//! The command line definition of `verwalter_render`.

use common::cli::{
    CliOption, CliProgramSpec, ManPageContent, PositionalArg, PositionalArgArity, ShellCompletionKind,
};

use super::exit;

/// A command line option of `verwalter_render`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterRenderFlag {
    /// The `--vars-file` option.
    Variables,
    /// The `--schedule` option.
    Schedule,
    /// The `--schedule-file` option.
    ScheduleFile,
    /// The `--check-dir` option.
    Check,
    /// The `--dry-run` option.
    DryRun,
    /// The `--remove` option.
    Remove,
    /// The `--unfinished` option.
    Unfinished,
    /// The `--report` option.
    Report,
    /// The `--time-limit` option.
    Limit,
    /// The `--log-dir` option.
    Logs,
    /// The `--config-dir` option.
    Config,
    /// The `--storage-dir` option.
    Storage,
    /// The `--lithos` option.
    Lithos,
    /// The `--restore-network` option.
    RestoreNetwork,
}

/// The options and manual page of `verwalter_render`.
pub const TOOL: CliProgramSpec<VerwalterRenderFlag> = CliProgramSpec {
    flags: &[
        CliOption::new(
            VerwalterRenderFlag::Variables,
            &["--vars-file"],
            "Read the variables from this file, or from standard input if FILE is -",
        )
        .takes("FILE"),
        CliOption::new(
            VerwalterRenderFlag::Schedule,
            &["--schedule"],
            "Set the variable full_schedule to this JSON",
        )
        .takes("JSON"),
        CliOption::new(
            VerwalterRenderFlag::ScheduleFile,
            &["--schedule-file"],
            "Read the variable full_schedule from this file",
        )
        .takes("FILE"),
        CliOption::new(
            VerwalterRenderFlag::Check,
            &["-C", "--check", "--check-dir"],
            "Check the templates in this directory and print the result, without running commands",
        )
        .takes("DIR"),
        CliOption::new(
            VerwalterRenderFlag::DryRun,
            &["--dry-run"],
            "Print the rendered templates and the commands without running anything",
        ),
        CliOption::new(
            VerwalterRenderFlag::Remove,
            &["--remove"],
            "Render the role as removed from this node, with empty lists and objects in the variables",
        ),
        CliOption::new(
            VerwalterRenderFlag::Unfinished,
            &["--unfinished"],
            "Treat the previous render as unfinished, so that !Condition commands always run",
        ),
        CliOption::new(
            VerwalterRenderFlag::Report,
            &["--report"],
            "Print the written files and their digests as JSON",
        ),
        CliOption::new(
            VerwalterRenderFlag::Limit,
            &["--time-limit"],
            "Timeout for all commands together (default: 180)",
        )
        .takes("SECONDS"),
        CliOption::new(
            VerwalterRenderFlag::Logs,
            &["--log-dir"],
            "Directory for deployment logs (default: /var/log/verwalter)",
        )
        .takes("DIR"),
        CliOption::new(
            VerwalterRenderFlag::Config,
            &["--config-dir"],
            "Configuration directory (default: /etc/verwalter)",
        )
        .takes("DIR"),
        CliOption::new(
            VerwalterRenderFlag::Storage,
            &["--storage-dir"],
            "The daemon's storage directory, for the built-in templates (default: /var/lib/verwalter)",
        )
        .takes("DIR"),
        CliOption::new(
            VerwalterRenderFlag::Lithos,
            &["--lithos"],
            "Path of the lithos metric files, without the extension (default: /run/lithos/metrics)",
        )
        .takes("FILE"),
        CliOption::new(
            VerwalterRenderFlag::RestoreNetwork,
            &["--restore-network"],
            "Set up the network of the applications from its saved variables, as needed after a boot",
        ),
    ],
    positionals: &[PositionalArg {
        name: "vars",
        arity: PositionalArgArity::Optional,
        help: "Variables of the role as a JSON object. Other users on this host can see command-line arguments",
        completion: ShellCompletionKind::Nothing,
    }],
    value_completions: &[
        ("FILE", ShellCompletionKind::Files),
        ("DIR", ShellCompletionKind::Directories),
    ],
    manual: ManPageContent {
        section: 8,
        description: &[
            "Renders the templates of one role and runs the commands in its render files. The daemon runs \
             this command for each role. You can run it yourself to check templates: verwalter render \
             --check-dir templates/web/v1 '{\"role\": \"web\"}'.",
            "The variable `template` names a directory under templates/ in the configuration. Its \
             *.render.yaml files list named templates and these commands: !RootCommand [program, \
             argument…], !Cmd [program, argument…], !Sh \"script\", !Copy {src, dest, mode}, !SplitText, \
             !CleanFiles, !Condition and !PeekLog NAME/path. In a command, {{ files.NAME }} is the path of \
             a rendered template and {{ role }} is the role name. Other names are rejected before anything \
             runs. All templates are rendered before the first command runs.",
            "When the role is removed from the node (--remove), the variable `removed` is true and all \
             list and object variables are empty. The `on-remove` commands run, or `commands` if there is \
             no `on-remove` list.",
        ],
        lists: &[("EXIT STATUS", exit::CODES)],
        see_also: &["verwalter(8)", "lithos_switch(8)"],
    },
    ..CliProgramSpec::new(
        "verwalter_render",
        "renders the templates of one role and runs its commands",
    )
};
