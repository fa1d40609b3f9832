//! Exit codes of `verwalter_render`.

/// The exit code for invalid template variables or an invalid `sandbox/` configuration directory. It is also
/// used if another process keeps rendering the same role (application) for too long.
pub const INVALID_ARGUMENTS: i32 = 3;
/// The exit code for the case that the template variables do not specify a template directory.
pub const NO_TEMPLATE: i32 = 4;
/// The exit code for the case that the verwalter daemon and `verwalter_render` have different versions.
pub const VERSION_MISMATCH: i32 = 5;
/// The exit code for an invalid template or render file (`*.render.yaml`).
pub const INVALID_TEMPLATES: i32 = 10;
/// The exit code for a failed command in a render file (`*.render.yaml`).
pub const COMMAND_FAILED: i32 = 20;
/// The exit code for a missing log directory, or for temporary files that cannot be written.
pub const DIRECTORY_UNAVAILABLE: i32 = 81;

/// Exit codes and their descriptions, for the manual page and the daemon's log.
pub const CODES: &[(&str, &str)] = &[
    ("0", "Done."),
    ("2", "Invalid usage; nothing was changed."),
    (
        "3",
        "Invalid variables or sandbox directory, or another process is rendering the role; nothing was changed.",
    ),
    (
        "4",
        "The scheduler did not set the variable `template` for the role; nothing was changed.",
    ),
    (
        "5",
        "The daemon runs a different version and must be restarted; nothing was changed.",
    ),
    ("10", "Invalid templates or render files; nothing was changed."),
    ("20", "A command failed; the commands before it have already run."),
    (
        "81",
        "The log directory is missing, or rendered files cannot be written; nothing was changed.",
    ),
];

/// Describes an exit code for use in a log message.
pub fn describe(code: i32) -> String {
    let text = code.to_string();
    let entry = CODES.iter().find(|(candidate, _)| *candidate == text);
    let meaning = entry.map_or("unknown", |(_, meaning)| meaning.trim_end_matches('.'));
    format!("exit code {code}, {meaning}")
}

/// Returns true if the exit code guarantees that the node was not modified.
pub fn leaves_node_unchanged(code: i32) -> bool {
    [
        2,
        INVALID_ARGUMENTS,
        NO_TEMPLATE,
        VERSION_MISMATCH,
        INVALID_TEMPLATES,
        DIRECTORY_UNAVAILABLE,
    ]
    .contains(&code)
}
