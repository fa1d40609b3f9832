//! Parses render files (`*.render.yaml`), which list templates and the commands that use them.

use std::collections::BTreeMap;
use std::path::Path;

use regex::Regex;
use serde_derive::Deserialize;

use super::commands::pattern::{quoted, Pattern};
use super::commands::Step;
use super::expand::expand;
use crate::config::problem::Stage;
use crate::config::schema::{flag, optional, required, strings, variant, with};
use crate::config::schema::{Default, Key, KeyRule, Kind, PathRule, Structure, Variant};
use crate::config::{Document, Problem, Problems};

/// The schema of a render file.
pub const FILE: Kind = Kind::Structure(&Structure {
    keys: &[&[
        with(
            "templates",
            Kind::Map(KeyRule::Any, &Kind::Path(PathRule::Relative)),
            Default::Map,
            "Template files, relative to this file. Commands refer to each template by its key.",
        ),
        with("commands", COMMANDS, Default::List, "Commands to run, in order."),
        optional(
            "on_remove",
            COMMANDS,
            "Commands to run instead of `commands` when the role is removed from the node.",
        ),
        strings(
            "targets",
            "Files that the commands write, in addition to those of !Copy and !SplitText. Outside changes \
             to them are reported.",
        ),
        flag(
            "correct_drift",
            "Render the role again when a target file is changed from outside.",
        ),
    ]],
    scalar: None,
});

const COMMANDS: Kind = Kind::List(&Kind::Tagged {
    variants: VARIANTS,
    default: None,
});

const PROGRAM: Kind = Kind::FilledList(&Kind::Text);

const SIMPLE_COMMANDS: Kind = Kind::List(&Kind::Tagged {
    variants: SIMPLE,
    default: None,
});

const SIMPLE: &[Variant] = &[CMD, AS_ROOT, SH, COPY, SPLIT, CLEAN, PEEK];
const VARIANTS: &[Variant] = &[CMD, AS_ROOT, SH, COPY, SPLIT, CLEAN, PEEK, CONDITION];

const CMD: Variant = variant("Cmd", PROGRAM, "Runs a program with arguments.");
const AS_ROOT: Variant = variant(
    "RootCommand",
    PROGRAM,
    "Runs a program as root, through sudo if necessary.",
);
const SH: Variant = variant(
    "Sh",
    Kind::Text,
    "Runs a shell script, which exits at the first failing command.",
);
const PEEK: Variant = variant(
    "PeekLog",
    Kind::Text,
    "Records the current size of another program's log, given as NAME/path.",
);

const COPY: Variant = variant(
    "Copy",
    Kind::Structure(&Structure {
        keys: &[&[
            required("src", Kind::Text, "Source file."),
            required("dest", Kind::Path(PathRule::Any), "Destination path."),
            MODE,
        ]],
        scalar: None,
    }),
    "Copies a file to its destination.",
);

const SPLIT: Variant = variant(
    "SplitText",
    Kind::Structure(&Structure {
        keys: &[&[
            required("src", Kind::Text, "File to split."),
            required(
                "section",
                Kind::Text,
                "Regular expression that matches the first line of each section. Its first group is the \
                 section name.",
            ),
            optional(
                "validate",
                Kind::Text,
                "Regular expression that every section name must match.",
            ),
            required(
                "dest",
                Kind::Text,
                "Destination pattern, with the section name in parentheses: /etc/nginx/sites/(*).conf.",
            ),
            MODE,
        ]],
        scalar: None,
    }),
    "Splits a file into one file per section, and removes the files of sections that no longer exist.",
);

const CLEAN: Variant = variant(
    "CleanFiles",
    Kind::Structure(&Structure {
        keys: &[&[
            required(
                "pattern",
                Kind::Text,
                "File pattern, with the variable part in parentheses: /etc/nginx/sites/(*).conf.",
            ),
            required(
                "keep_list",
                Kind::Text,
                "File that lists the names to keep, one per line.",
            ),
        ]],
        scalar: None,
    }),
    "Removes matching files that are not in the keep list.",
);

const CONDITION: Variant = variant(
    "Condition",
    Kind::Structure(&Structure {
        keys: &[&[
            with(
                "dirs_changed",
                Kind::FilledList(&Kind::Text),
                Default::Required,
                "Directories to check. At least one must have changed.",
            ),
            with(
                "commands",
                SIMPLE_COMMANDS,
                Default::Required,
                "Commands to run if a directory has changed.",
            ),
        ]],
        scalar: None,
    }),
    "Runs commands only if earlier commands changed a directory.",
);

const MODE: Key = optional(
    "mode",
    Kind::Text,
    "Permissions in octal. The default is the mode of the existing file, or 0644 for a new file.",
);

/// A parsed `*.render.yaml` file.
#[derive(Debug, Deserialize)]
pub struct Recipe {
    /// The paths of the templates, by name.
    pub templates: BTreeMap<String, String>,
    commands: Vec<Command>,
    on_remove: Option<Vec<Command>>,
    /// Files that the commands write. The paths may contain placeholders.
    pub targets: Vec<String>,
    /// True if the role is rendered again when a target file is modified externally.
    pub correct_drift: bool,
}

/// A command as written in a render file, with unexpanded placeholders.
#[derive(Debug, Clone, Deserialize)]
pub enum Command {
    /// Runs a program with arguments.
    Cmd(Vec<String>),
    /// Runs a program as root.
    #[serde(rename = "RootCommand")]
    AsRoot(Vec<String>),
    /// Runs a shell script.
    Sh(String),
    /// Copies a file to its destination.
    Copy {
        /// The path of the source file.
        src: String,
        /// The destination path.
        dest: String,
        /// The permissions of the destination file, as an octal string.
        mode: Option<String>,
    },
    /// Records the current size of an external log.
    PeekLog(String),
    /// Splits a file into one file per section.
    SplitText {
        /// The path of the file to split.
        src: String,
        /// The regex that matches a section header and captures the section name.
        section: String,
        /// The regex that every section name must match.
        validate: Option<String>,
        /// The glob pattern for the destination paths.
        dest: String,
        /// The permissions of the destination files, as an octal string.
        mode: Option<String>,
    },
    /// Removes matching files that are not in a keep list.
    CleanFiles {
        /// The glob pattern for the files to remove.
        pattern: String,
        /// The path of a file that lists the names to keep.
        keep_list: String,
    },
    /// Runs commands only if a directory has changed.
    Condition {
        /// The directories to check for changes.
        dirs_changed: Vec<String>,
        /// The commands to run. Conditions cannot be nested.
        commands: Vec<Command>,
    },
}

impl Recipe {
    /// Loads a render file. The error lists all problems, including unknown placeholders in commands.
    pub fn load(path: &Path) -> Result<Recipe, Problems> {
        let mut document = Document::read(path);
        let names = document.part("templates", &Kind::Map(KeyRule::Any, &Kind::Text));
        let names = names.map_or(Vec::new(), |names| names.into_entries());
        let names: Vec<&str> = names.iter().filter_map(|(name, _)| name.as_str()).collect();
        for key in ["commands", "on-remove", "on_remove"] {
            let list = document.part(key, &COMMANDS);
            let list = list.and_then(|list| list.decode::<Vec<Command>>().ok());
            for (number, command) in list.unwrap_or_default().iter().enumerate() {
                let place = document.place_of(&[key.to_string(), number.to_string()]);
                if let (Err(text), Some(place)) = (command.check(&names), place) {
                    document.add_problem(Problem::new(Stage::Finding { error: true }, place, text));
                }
            }
        }
        let targets = document.part("targets", &Kind::List(&Kind::Text));
        let targets = targets.and_then(|list| list.decode::<Vec<String>>().ok());
        let files = names.iter().map(|name| (*name, "/")).collect();
        let known = Names {
            role: "role",
            files: &files,
        };
        for (number, target) in targets.unwrap_or_default().iter().enumerate() {
            let place = document.place_of(&["targets".into(), number.to_string()]);
            if let (Err(text), Some(place)) = (known.expand(target), place) {
                document.add_problem(Problem::new(Stage::Finding { error: true }, place, text));
            }
        }
        document.decode(&FILE)
    }

    /// Returns the commands for applying the role, or for removing it if `is_removal` is true.
    pub fn commands(&self, removes: bool) -> &[Command] {
        match &self.on_remove {
            Some(commands) if removes => commands,
            _ => &self.commands,
        }
    }
}

impl Command {
    /// Checks the parts of a command that the schema cannot validate, such as placeholders and patterns.
    fn check(&self, templates: &[&str]) -> Result<(), String> {
        let files: BTreeMap<&str, &str> = templates.iter().map(|name| (*name, "/")).collect();
        self.step(&Names {
            role: "role",
            files: &files,
        })
        .map(drop)
    }

    /// Converts the command into an executable step by expanding its placeholders. Fails on an unknown
    /// placeholder, an invalid pattern or invalid permissions.
    pub fn step(&self, names: &Names<'_>) -> Result<Step, String> {
        let own = |text: &String| names.expand(text);
        let all = |words: &Vec<String>| words.iter().map(own).collect::<Result<_, _>>();
        let mode = |text: &Option<String>| text.as_deref().map(mode).transpose();
        // Placeholder values are escaped, so that they match literally in a glob pattern.
        let pattern = |text: &String| Pattern::parse(&names.replace(text, quoted)?);
        let regex =
            |text: &str| Regex::new(text).map_err(|e| format!("invalid regular expression {text:?}: {e}"));
        Ok(match self {
            Command::Cmd(words) => Step::Run(all(words)?),
            Command::AsRoot(words) => Step::RunAsRoot(all(words)?),
            Command::Sh(text) => Step::Run(vec!["sh".into(), "-exc".into(), own(text)?]),
            Command::Copy {
                src,
                dest,
                mode: text,
            } => Step::Copy {
                src: own(src)?,
                dest: own(dest)?,
                mode: mode(text)?,
            },
            Command::PeekLog(text) => Step::PeekLog(own(text)?),
            Command::SplitText {
                src,
                section,
                validate,
                dest,
                mode: text,
            } => Step::Split {
                src: own(src)?,
                section: regex(section)?,
                validate: regex(validate.as_deref().unwrap_or_default())?,
                dest: pattern(dest)?,
                mode: mode(text)?,
            },
            Command::CleanFiles {
                pattern: text,
                keep_list,
            } => Step::Clean {
                pattern: pattern(text)?,
                keep_list: own(keep_list)?,
            },
            Command::Condition {
                dirs_changed,
                commands,
            } => Step::Condition {
                folders: all(dirs_changed)?,
                steps: commands
                    .iter()
                    .map(|command| command.step(names))
                    .collect::<Result<_, _>>()?,
            },
        })
    }
}

/// The values of the placeholders in the commands of a render file.
pub struct Names<'a> {
    /// The value of `{{ role }}`.
    pub role: &'a str,
    /// The values of `{{ files.NAME }}`, by name.
    pub files: &'a BTreeMap<&'a str, &'a str>,
}

impl Names<'_> {
    /// Expands the placeholders in `text`. The error for an unknown name lists the available names.
    pub fn expand(&self, text: &str) -> Result<String, String> {
        self.replace(text, |value| value.to_string())
    }

    fn replace(&self, text: &str, form: impl Fn(&str) -> String) -> Result<String, String> {
        let value = |name: &str| match name.strip_prefix("files.") {
            Some(file) => self.files.get(file).copied().map(&form),
            None => (name == "role").then(|| form(self.role)),
        };
        expand(text, value).map_err(|name| {
            let files: String = self.files.keys().map(|name| format!(", files.{name}")).collect();
            format!("unknown name {name:?}; the available names are role{files}")
        })
    }
}

/// Parses file permissions. They are always octal, whether written as `644`, `0644` or `0o644`.
pub fn mode(text: &str) -> Result<u32, String> {
    let digits = text.trim_start_matches("0o");
    let is_octal = !digits.is_empty() && digits.bytes().all(|b| (b'0'..=b'7').contains(&b));
    let mode = u32::from_str_radix(digits, 8).ok();
    mode.filter(|mode| is_octal && *mode <= 0o7777)
        .ok_or_else(|| format!("invalid permissions {text:?}; use an octal mode such as 0644"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    fn load(text: &str) -> Result<Recipe, String> {
        let t = Temp::new();
        let path = t.0.join("a.render.yaml");
        std::fs::write(&path, text).unwrap();
        Recipe::load(&path).map_err(|e| e.to_string().replace(&format!("{}/", t.0.display()), ""))
    }

    #[test]
    fn empty_files_are_fine() {
        for text in ["", "{}", "_x: 1", "templates:\ncommands:\n"] {
            let recipe = load(text).unwrap();
            assert!(
                recipe.templates.is_empty() && recipe.commands(true).is_empty(),
                "{text}"
            );
        }
    }

    #[test]
    fn removal_has_commands_of_its_own_if_there_is_a_list() {
        let text = "templates: {p: p.trm}\ncommands:\n- !Sh \"{{ files.p }}\"\n- !Copy {src: a, dest: /b, mode: 0o600}\n";
        assert_eq!(load(text).unwrap().commands(true).len(), 2);
        let recipe = load(&format!("{text}on-remove: []\n")).unwrap();
        assert_eq!(
            (recipe.commands(true).len(), recipe.commands(false).len()),
            (0, 2)
        );
    }

    #[test]
    fn mistakes_have_their_place() {
        for (text, expected) in [
            (
                "commands:\n- !Sh a\n- !Sh \"{{ files.x }}\"\n",
                ":3:7: Error: unknown name \"files.x\"; the available names are role\n",
            ),
            ("commands:\n- !Cmd [\"{{ vars.x }}\"]\n", "unknown name \"vars.x\""),
            (
                "on-remove:\n- !PeekLog \"{{ rol }}/x\"\n",
                ":2:12: Error: unknown name \"rol\"",
            ),
            ("commands:\n- !SplitText {src: a, section: '(', dest: '/(*)'}\n", "invalid regular expression"),
            ("commands:\n- !SplitText {src: a, section: '(.)', dest: '/etc/*'}\n", "in parentheses"),
            ("commands:\n- !CleanFiles {pattern: 'a(*)', keep-list: a}\n", "start with /"),
            (
                "commands:\n- !Condition {dirs-changed: [/a], commands: [!Condition {dirs-changed: [/a], commands: []}]}\n",
                "unknown tag !Condition",
            ),
            ("targets: ['{{ x }}']\n", "unknown name \"x\""),
            (
                "commands:\n- !Copy {src: a, dest: b, mode: 0o888}\n",
                "use an octal mode such as 0644",
            ),
            ("commands:\n- !Copy {dest: b}\n", "src"),
            ("commands:\n- !Cmd []\n", "a.render.yaml:2:"),
            ("commands:\n- !Shell x\n", "unknown tag !Shell"),
            ("command: []\n", "a.render.yaml:1:"),
            ("templates: {p: ../x}\n", "a.render.yaml:1:"),
        ] {
            let error = load(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn permissions_are_octal() {
        for text in ["644", "0644", "0o644"] {
            assert_eq!(mode(text), Ok(0o644));
        }
        for text in ["", "0o", "rw", "888", "+644", "17777", "99999999999"] {
            assert!(mode(text).is_err(), "{text}");
        }
    }
}
