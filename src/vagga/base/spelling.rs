//! Adapts the command lines in hints to the project.
//!
//! Messages name a built-in command as `vagga _logs` or `vagga --on shop _logs`. Where the project does not define
//! `logs`, the user sees `vagga logs` and `vagga logs --on shop` instead. A user who types underscores keeps them.

use std::sync::OnceLock;

const PROGRAM: &str = "vagga ";

static PLAIN_NAMES: OnceLock<Vec<&'static str>> = OnceLock::new();

/// Sets the built-in commands that need no underscore. Later calls have no effect.
pub fn set_plain_names(names: Vec<&'static str>) {
    PLAIN_NAMES.get_or_init(|| names);
}

/// Returns the spelling of the built-in command `name`, which starts with an underscore.
pub fn command(name: &str) -> &str {
    let is_plain = |plain: &&str| PLAIN_NAMES.get().is_some_and(|names| names.contains(plain));
    name.strip_prefix('_').filter(is_plain).unwrap_or(name)
}

pub fn adapt(text: &str) -> String {
    let mut adapted = String::new();
    for line in text.split_inclusive('\n') {
        let is_file_excerpt = line
            .split_once(" | ")
            .is_some_and(|(number, _)| number.trim().parse::<u32>().is_ok());
        for (index, part) in line.split(PROGRAM).enumerate() {
            if index > 0 {
                adapted += PROGRAM;
            }
            let arguments = adapt_arguments(part).filter(|_| index > 0 && !is_file_excerpt);
            adapted += arguments.as_deref().unwrap_or(part);
        }
    }
    adapted
}

fn adapt_arguments(text: &str) -> Option<String> {
    let (option, text) = match text.strip_prefix("--on ").and_then(|rest| rest.split_once(' ')) {
        Some((application, rest)) => (format!(" --on {application}"), rest),
        None => (String::new(), text),
    };
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    let plain = command(name);
    (plain != name).then(|| format!("{plain}{option}{rest}"))
}
