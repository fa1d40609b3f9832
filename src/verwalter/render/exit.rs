//! Exit codes of `verwalter_render`.

/// Bad arguments: variables, sandbox folder, lock.
pub const ARGUMENTS: i32 = 3;
/// The variables name no template folder.
pub const NO_TEMPLATE: i32 = 4;
/// Another version of the daemon.
pub const VERSION: i32 = 5;
/// Templates or render files are wrong.
pub const TEMPLATES: i32 = 10;
/// A command failed.
pub const COMMAND: i32 = 20;
/// There is no folder for logs, or none for temporary files.
pub const LOGS: i32 = 81;

/// Codes and their meanings, for the manual page and the daemon.
pub const CODES: &[(&str, &str)] = &[
    ("0", "Done."),
    ("2", "Invalid usage; nothing was changed."),
    ("3", "Invalid variables or sandbox directory, or another process is rendering the role; nothing was changed."),
    ("4", "The scheduler did not set the variable `template` for the role; nothing was changed."),
    ("5", "The daemon runs a different version and must be restarted; nothing was changed."),
    ("10", "Invalid templates or render files; nothing was changed."),
    ("20", "A command failed; the commands before it have already run."),
    ("81", "The log directory is missing, or rendered files cannot be written; nothing was changed."),
];

/// What a code means, for a log.
pub fn meaning(code: i32) -> String {
    let text = code.to_string();
    let known = CODES.iter().find(|(known, _)| *known == text);
    let meaning = known.map_or("unknown", |(_, meaning)| meaning.trim_end_matches('.'));
    format!("exit code {code}, {meaning}")
}

/// Whether nothing was changed on this machine.
pub fn is_harmless(code: i32) -> bool {
    [2, ARGUMENTS, NO_TEMPLATE, VERSION, TEMPLATES, LOGS].contains(&code)
}
