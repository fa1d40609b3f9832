//! Parses render files (`*.render.yaml`), which list templates and the commands that use them.

use std::collections::BTreeMap;
use std::path::Path;

use common::config::problem::ConfigErrorStage;
use common::config::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigStructSchema, ConfigValueSchema,
    YamlMappingKeyConstraint, YamlTagSchema, flag, optional, required, strings, variant, with_default,
};
use common::config::{ConfigDiagnostic, ConfigDiagnosticList, YamlDocument};
use regex::Regex;
use serde_derive::Deserialize;

use super::commands::PreparedRenderCommand;
use super::commands::pattern::{CapturingGlobPattern, escape_glob};
use super::expand::expand;

/// The schema of a render file.
pub const RENDER_FILE_SCHEMA: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[&[
        with_default(
            "templates",
            ConfigValueSchema::Map(
                YamlMappingKeyConstraint::Any,
                &ConfigValueSchema::Path(ConfigPathConstraint::Relative),
            ),
            ConfigKeyDefault::Map,
            "Template files, relative to this file. Commands refer to each template by its key.",
        ),
        with_default(
            "commands",
            COMMANDS,
            ConfigKeyDefault::List,
            "Commands to run, in order.",
        ),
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

const COMMANDS: ConfigValueSchema = ConfigValueSchema::List(&ConfigValueSchema::Tagged {
    variants: VARIANTS,
    default: None,
});

const PROGRAM: ConfigValueSchema = ConfigValueSchema::NonEmptyList(&ConfigValueSchema::Text);

const UNCONDITIONAL_COMMANDS: ConfigValueSchema = ConfigValueSchema::List(&ConfigValueSchema::Tagged {
    variants: UNCONDITIONAL_VARIANTS,
    default: None,
});

const UNCONDITIONAL_VARIANTS: &[YamlTagSchema] = &[CMD, AS_ROOT, SH, COPY, SPLIT, CLEAN, PEEK];
const VARIANTS: &[YamlTagSchema] = &[CMD, AS_ROOT, SH, COPY, SPLIT, CLEAN, PEEK, CONDITION];

const CMD: YamlTagSchema = variant("Cmd", PROGRAM, "Runs a program with arguments.");
const AS_ROOT: YamlTagSchema = variant(
    "RootCommand",
    PROGRAM,
    "Runs a program as root, through sudo if necessary.",
);
const SH: YamlTagSchema = variant(
    "Sh",
    ConfigValueSchema::Text,
    "Runs a shell script, which exits at the first failing command.",
);
const PEEK: YamlTagSchema = variant(
    "PeekLog",
    ConfigValueSchema::Text,
    "Records the current size of another program's log, given as NAME/path.",
);

const COPY: YamlTagSchema = variant(
    "Copy",
    ConfigValueSchema::Structure(&ConfigStructSchema {
        keys: &[&[
            required("src", ConfigValueSchema::Text, "Source file."),
            required(
                "dest",
                ConfigValueSchema::Path(ConfigPathConstraint::Any),
                "Destination path.",
            ),
            MODE,
        ]],
        scalar: None,
    }),
    "Copies a file to its destination.",
);

const SPLIT: YamlTagSchema = variant(
    "SplitText",
    ConfigValueSchema::Structure(&ConfigStructSchema {
        keys: &[&[
            required("src", ConfigValueSchema::Text, "File to split."),
            required(
                "section",
                ConfigValueSchema::Text,
                "Regular expression that matches the first line of each section. Its first group is the \
                 section name.",
            ),
            optional(
                "validate",
                ConfigValueSchema::Text,
                "Regular expression that every section name must match.",
            ),
            required(
                "dest",
                ConfigValueSchema::Text,
                "Destination pattern, with the section name in parentheses: /etc/nginx/sites/(*).conf.",
            ),
            MODE,
        ]],
        scalar: None,
    }),
    "Splits a file into one file per section, and removes the files of sections that no longer exist.",
);

const CLEAN: YamlTagSchema = variant(
    "CleanFiles",
    ConfigValueSchema::Structure(&ConfigStructSchema {
        keys: &[&[
            required(
                "pattern",
                ConfigValueSchema::Text,
                "File pattern, with the variable part in parentheses: /etc/nginx/sites/(*).conf.",
            ),
            required(
                "keep_list",
                ConfigValueSchema::Text,
                "File that lists the names to keep, one per line.",
            ),
        ]],
        scalar: None,
    }),
    "Removes matching files that are not in the keep list.",
);

const CONDITION: YamlTagSchema = variant(
    "Condition",
    ConfigValueSchema::Structure(&ConfigStructSchema {
        keys: &[&[
            with_default(
                "dirs_changed",
                ConfigValueSchema::NonEmptyList(&ConfigValueSchema::Text),
                ConfigKeyDefault::Required,
                "Directories to check. At least one must have changed.",
            ),
            with_default(
                "commands",
                UNCONDITIONAL_COMMANDS,
                ConfigKeyDefault::Required,
                "Commands to run if a directory has changed.",
            ),
        ]],
        scalar: None,
    }),
    "Runs commands only if earlier commands changed a directory.",
);

const MODE: ConfigKeySchema = optional(
    "mode",
    ConfigValueSchema::Text,
    "Permissions in octal. The default is the mode of the existing file, or 0644 for a new file.",
);

/// A parsed `*.render.yaml` file.
#[derive(Debug, Deserialize)]
pub struct RenderFileConfig {
    /// The paths of the templates, by name.
    pub templates: BTreeMap<String, String>,
    commands: Vec<RenderFileCommand>,
    on_remove: Option<Vec<RenderFileCommand>>,
    /// Files that the commands write. The paths may contain placeholders.
    pub targets: Vec<String>,
    /// True if the templates are rendered and applied again when another program modifies one of the written
    /// files.
    pub correct_drift: bool,
}

/// A command as written in a render file (`*.render.yaml`), with unexpanded placeholders.
#[derive(Debug, Clone, Deserialize)]
pub enum RenderFileCommand {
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
    /// Records the current size of another program's log file in the deployment log index.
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
    /// Removes the files that match a pattern, except those whose names are listed in the file `keep_list`.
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
        commands: Vec<RenderFileCommand>,
    },
}

impl RenderFileConfig {
    /// Loads a render file. The error lists all problems, including unknown placeholders in commands.
    pub fn load(path: &Path) -> Result<RenderFileConfig, ConfigDiagnosticList> {
        let mut document = YamlDocument::read(path);
        let names = document.top_level_value(
            "templates",
            &ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &ConfigValueSchema::Text),
        );
        let names = names.map_or(Vec::new(), |names| names.into_entries());
        let names: Vec<&str> = names.iter().filter_map(|(name, _)| name.as_str()).collect();
        for key in ["commands", "on-remove", "on_remove"] {
            let list = document.top_level_value(key, &COMMANDS);
            let list = list.and_then(|list| list.decode::<Vec<RenderFileCommand>>().ok());
            for (number, command) in list.unwrap_or_default().iter().enumerate() {
                let location = document.location_of(&[key.to_string(), number.to_string()]);
                if let (Err(text), Some(location)) = (command.check(&names), location) {
                    document.add_problem(ConfigDiagnostic::new(
                        ConfigErrorStage::Consistency { error: true },
                        location,
                        text,
                    ));
                }
            }
        }
        let targets = document.top_level_value("targets", &ConfigValueSchema::List(&ConfigValueSchema::Text));
        let targets = targets.and_then(|list| list.decode::<Vec<String>>().ok());
        let files = names.iter().map(|name| (*name, "/")).collect();
        let placeholders = RenderCommandPlaceholders {
            role: "role",
            files: &files,
        };
        for (number, target) in targets.unwrap_or_default().iter().enumerate() {
            let location = document.location_of(&["targets".into(), number.to_string()]);
            if let (Err(text), Some(location)) = (placeholders.expand(target), location) {
                document.add_problem(ConfigDiagnostic::new(
                    ConfigErrorStage::Consistency { error: true },
                    location,
                    text,
                ));
            }
        }
        document.decode(&RENDER_FILE_SCHEMA)
    }

    /// Returns the commands that install the role (application) on the node. If `is_removal` is true, returns
    /// the commands that remove it instead.
    pub fn commands(&self, is_removal: bool) -> &[RenderFileCommand] {
        match &self.on_remove {
            Some(commands) if is_removal => commands,
            _ => &self.commands,
        }
    }
}

impl RenderFileCommand {
    /// Checks the parts of a command that the schema cannot validate, such as placeholders and patterns.
    fn check(&self, templates: &[&str]) -> Result<(), String> {
        let files: BTreeMap<&str, &str> = templates.iter().map(|name| (*name, "/")).collect();
        self.to_step(&RenderCommandPlaceholders {
            role: "role",
            files: &files,
        })
        .map(drop)
    }

    /// Converts the command into an executable step by expanding its placeholders. Fails on an unknown
    /// placeholder, an invalid pattern or invalid permissions.
    pub fn to_step(
        &self,
        placeholders: &RenderCommandPlaceholders<'_>,
    ) -> Result<PreparedRenderCommand, String> {
        let expand_one = |text: &String| placeholders.expand(text);
        let expand_all = |argv: &Vec<String>| argv.iter().map(expand_one).collect::<Result<_, _>>();
        let mode = |text: &Option<String>| text.as_deref().map(parse_mode).transpose();
        // Placeholder values are escaped, so that they match literally in a glob pattern.
        let pattern =
            |text: &String| CapturingGlobPattern::parse(&placeholders.expand_with(text, escape_glob)?);
        let regex =
            |text: &str| Regex::new(text).map_err(|e| format!("invalid regular expression {text:?}: {e}"));
        Ok(match self {
            RenderFileCommand::Cmd(argv) => PreparedRenderCommand::Run(expand_all(argv)?),
            RenderFileCommand::AsRoot(argv) => PreparedRenderCommand::RunAsRoot(expand_all(argv)?),
            RenderFileCommand::Sh(text) => {
                PreparedRenderCommand::Run(vec!["sh".into(), "-exc".into(), expand_one(text)?])
            }
            RenderFileCommand::Copy {
                src,
                dest,
                mode: text,
            } => PreparedRenderCommand::Copy {
                src: expand_one(src)?,
                dest: expand_one(dest)?,
                mode: mode(text)?,
            },
            RenderFileCommand::PeekLog(text) => PreparedRenderCommand::PeekLog(expand_one(text)?),
            RenderFileCommand::SplitText {
                src,
                section,
                validate,
                dest,
                mode: text,
            } => PreparedRenderCommand::Split {
                src: expand_one(src)?,
                section: regex(section)?,
                validate: regex(validate.as_deref().unwrap_or_default())?,
                dest: pattern(dest)?,
                mode: mode(text)?,
            },
            RenderFileCommand::CleanFiles {
                pattern: text,
                keep_list,
            } => PreparedRenderCommand::Clean {
                pattern: pattern(text)?,
                keep_list: expand_one(keep_list)?,
            },
            RenderFileCommand::Condition {
                dirs_changed,
                commands,
            } => PreparedRenderCommand::Condition {
                dirs: expand_all(dirs_changed)?,
                steps: commands
                    .iter()
                    .map(|command| command.to_step(placeholders))
                    .collect::<Result<_, _>>()?,
            },
        })
    }
}

/// The values of the placeholders in the commands of a render file.
pub struct RenderCommandPlaceholders<'a> {
    /// The name of the role (application), which replaces the placeholder `{{ role }}`.
    pub role: &'a str,
    /// The path of each rendered template, by name. The path replaces the placeholder `{{ files.NAME }}`.
    pub files: &'a BTreeMap<&'a str, &'a str>,
}

impl RenderCommandPlaceholders<'_> {
    /// Expands the placeholders in `text`. The error for an unknown name lists the available names.
    pub fn expand(&self, text: &str) -> Result<String, String> {
        self.expand_with(text, |value| value.to_string())
    }

    fn expand_with(&self, text: &str, transform: impl Fn(&str) -> String) -> Result<String, String> {
        let value = |name: &str| match name.strip_prefix("files.") {
            Some(file) => self.files.get(file).copied().map(&transform),
            None => (name == "role").then(|| transform(self.role)),
        };
        expand(text, value).map_err(|name| {
            let files: String = self.files.keys().map(|name| format!(", files.{name}")).collect();
            format!("unknown name {name:?}; the available names are role{files}")
        })
    }
}

/// Parses file permissions. They are always octal, whether written as `644`, `0644` or `0o644`.
pub fn parse_mode(text: &str) -> Result<u32, String> {
    let digits = text.trim_start_matches("0o");
    let is_octal = !digits.is_empty() && digits.bytes().all(|b| (b'0'..=b'7').contains(&b));
    let mode = u32::from_str_radix(digits, 8).ok();
    mode.filter(|mode| is_octal && *mode <= 0o7777)
        .ok_or_else(|| format!("invalid permissions {text:?}; use an octal mode such as 0644"))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn load(text: &str) -> Result<RenderFileConfig, String> {
        let t = TestTempDir::new();
        let path = t.0.join("a.render.yaml");
        std::fs::write(&path, text).unwrap();
        RenderFileConfig::load(&path).map_err(|e| e.to_string().replace(&format!("{}/", t.0.display()), ""))
    }

    #[test]
    fn accepts_empty_render_files() {
        for text in ["", "{}", "_x: 1", "templates:\ncommands:\n"] {
            let recipe = load(text).unwrap();
            assert!(
                recipe.templates.is_empty() && recipe.commands(true).is_empty(),
                "{text}"
            );
        }
    }

    #[test]
    fn removal_uses_on_remove_commands_if_present() {
        let text = "templates: {p: p.trm}\ncommands:\n- !Sh \"{{ files.p }}\"\n- !Copy {src: a, dest: /b, mode: 0o600}\n";
        assert_eq!(load(text).unwrap().commands(true).len(), 2);
        let recipe = load(&format!("{text}on-remove: []\n")).unwrap();
        assert_eq!(
            (recipe.commands(true).len(), recipe.commands(false).len()),
            (0, 2)
        );
    }

    #[test]
    fn errors_include_source_location() {
        for (text, expected) in [
            (
                "commands:\n- !Sh a\n- !Sh \"{{ files.x }}\"\n",
                ":3:7: Error: unknown name \"files.x\"; the available names are role\n",
            ),
            (
                "commands:\n- !Cmd [\"{{ vars.x }}\"]\n",
                "unknown name \"vars.x\"",
            ),
            (
                "on-remove:\n- !PeekLog \"{{ rol }}/x\"\n",
                ":2:12: Error: unknown name \"rol\"",
            ),
            (
                "commands:\n- !SplitText {src: a, section: '(', dest: '/(*)'}\n",
                "invalid regular expression",
            ),
            (
                "commands:\n- !SplitText {src: a, section: '(.)', dest: '/etc/*'}\n",
                "in parentheses",
            ),
            (
                "commands:\n- !CleanFiles {pattern: 'a(*)', keep-list: a}\n",
                "start with /",
            ),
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
            assert_eq!(parse_mode(text), Ok(0o644));
        }
        for text in ["", "0o", "rw", "888", "+644", "17777", "99999999999"] {
            assert!(parse_mode(text).is_err(), "{text}");
        }
    }
}
