//! The commands from render files (`*.render.yaml`) in executable form, with placeholders expanded and
//! patterns parsed.

pub mod digest;
pub mod files;
pub mod pattern;

use std::fmt::{self, Display};

use regex::Regex;

use self::pattern::CapturingGlobPattern;

/// A command from a render file (`*.render.yaml`) that is ready to run, with its placeholders expanded.
#[derive(Debug)]
pub enum PreparedRenderCommand {
    /// Runs a program. Holds the program name and its arguments.
    Run(Vec<String>),
    /// Runs a program as root. Holds the program name and its arguments.
    RunAsRoot(Vec<String>),
    /// Copies a file to its destination.
    Copy {
        /// The path of the source file.
        src: String,
        /// The destination path.
        dest: String,
        /// The permissions of the destination file.
        mode: Option<u32>,
    },
    /// Splits a text file into one file per section.
    Split {
        /// The path of the file to split.
        src: String,
        /// The regex that matches a section header and captures the section name.
        section: Regex,
        /// The regex that every section name must match.
        validate: Regex,
        /// The pattern for the destination paths.
        dest: CapturingGlobPattern,
        /// The permissions of the destination files.
        mode: Option<u32>,
    },
    /// Removes files that match a pattern.
    Clean {
        /// The pattern for the files to remove.
        pattern: CapturingGlobPattern,
        /// The path of a file that lists the names to keep.
        keep_list: String,
    },
    /// Runs `steps` only if one of `dirs` has changed since the first command of the same render file
    /// (`*.render.yaml`) started.
    Condition {
        /// The directories to check. A change in any of them triggers the commands.
        dirs: Vec<String>,
        /// The commands to run after a change.
        steps: Vec<PreparedRenderCommand>,
    },
    /// Records the current size of another program's log file in the deployment log index. The string names
    /// the file as `NAME/path`.
    PeekLog(String),
}

impl Display for PreparedRenderCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self {
            PreparedRenderCommand::Copy { mode, .. } | PreparedRenderCommand::Split { mode, .. } => *mode,
            _ => None,
        };
        match self {
            PreparedRenderCommand::Run(argv) => write!(f, "Cmd {argv:?}"),
            PreparedRenderCommand::RunAsRoot(argv) => write!(f, "RootCommand {argv:?}"),
            PreparedRenderCommand::Copy { src, dest, .. } => write!(f, "Copy {src:?} -> {dest:?}"),
            PreparedRenderCommand::Split { src, dest, .. } => {
                write!(f, "SplitText {src:?} -> {:?}", dest.text())
            }
            PreparedRenderCommand::Clean { pattern, keep_list } => {
                write!(
                    f,
                    "CleanFiles {:?}, except those in {keep_list:?}",
                    pattern.text()
                )
            }
            PreparedRenderCommand::Condition { dirs: folders, steps } => {
                write!(
                    f,
                    "Condition: {} commands if something in {folders:?} has changed",
                    steps.len()
                )
            }
            PreparedRenderCommand::PeekLog(name) => write!(f, "PeekLog {name:?}"),
        }?;
        match mode {
            Some(mode) => write!(f, " (mode {mode:04o})"),
            None => Ok(()),
        }
    }
}
