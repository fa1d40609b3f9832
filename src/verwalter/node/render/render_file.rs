//! Parses render files (`*.render.yaml`), which list templates and the commands that use them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::config::keys::{HasConfigSchema, keys};
use common::config::problem::ConfigErrorStage;
use common::config::schema::{
    ConfigKeyDefault, ConfigValueSchema, RELATIVE, YamlMappingKeyConstraint, variant,
};
use common::config::{ConfigDiagnostic, ConfigDiagnosticList, YamlDocument};
use regex::Regex;
use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};

use super::commands::PreparedRenderCommand;
use super::commands::pattern::{CapturingGlobPattern, escape_glob};
use super::expand::expand;

const TEMPLATES: ConfigValueSchema = ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &RELATIVE);
const WORDS: ConfigValueSchema = ConfigValueSchema::NonEmptyList(&ConfigValueSchema::Text);
const PATH: ConfigValueSchema = PathBuf::KIND;

keys! {
    /// A parsed `*.render.yaml` file. Its commands and targets can contain placeholders.
    pub struct RenderFileConfig {
        /// Template files, relative to this file. Commands refer to each template by its key.
        templates: BTreeMap<String, String> as TEMPLATES,
        /// Commands to run, in order.
        commands: Vec<RenderFileCommand>,
        /// Commands to run instead of `commands` when the role is removed from the node.
        on_remove: Option<Vec<RenderFileCommand>>,
        /// Files that the commands write, in addition to those of !Copy and !SplitText. Outside changes to them are reported.
        targets: Vec<String>,
        /// Render the role again when a target file is changed from outside.
        correct_drift: bool,
    }
}

/// A command as written in a render file. Conditions cannot be nested.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RenderFileCommand {
    Condition(ConditionCommand),
    #[serde(untagged)]
    Unconditional(UnconditionalCommand),
}

impl HasConfigSchema for RenderFileCommand {
    const KIND: ConfigValueSchema = ConfigValueSchema::Or(
        &UnconditionalCommand::KIND,
        &[variant(
            "Condition",
            ConditionCommand::KIND,
            ConditionCommand::ABOUT,
        )],
    );
}

keys! {
    /// A command that can also be part of a `!Condition`.
    pub enum UnconditionalCommand {
        /// Runs a program with arguments.
        Cmd(Vec<String> as WORDS),
        /// Runs a program as root, through sudo if necessary.
        RootCommand(Vec<String> as WORDS),
        /// Runs a shell script, which exits at the first failing command.
        Sh(String),
        /// Copies a file to its destination.
        Copy(CopyCommand),
        /// Splits a file into one file per section, and removes the files of sections that no longer exist.
        SplitText(SplitTextCommand),
        /// Removes matching files that are not in the keep list.
        CleanFiles(CleanFilesCommand),
        /// Records the current size of another program's log, given as NAME/path.
        PeekLog(String),
    }
}

keys! {
    /// The keys of `!Copy`.
    pub struct CopyCommand {
        /// Source file.
        src: String,
        /// Destination path.
        dest: String as PATH,
        /// Permissions in octal. The default is the mode of the existing file, or 0644 for a new file.
        mode: Option<String>,
    }
}

keys! {
    /// The keys of `!SplitText`.
    pub struct SplitTextCommand {
        /// File to split.
        src: String,
        /// Regular expression that matches the first line of each section. Its first group is the section name.
        section: String,
        /// Regular expression that every section name must match.
        validate: Option<String>,
        /// Destination pattern, with the section name in parentheses: /etc/nginx/sites/(*).conf.
        dest: String,
        /// Permissions in octal. The default is the mode of the existing file, or 0644 for a new file.
        mode: Option<String>,
    }
}

keys! {
    /// The keys of `!CleanFiles`.
    pub struct CleanFilesCommand {
        /// File pattern, with the variable part in parentheses: /etc/nginx/sites/(*).conf.
        pattern: String,
        /// File that lists the names to keep, one per line.
        keep_list: String,
    }
}

keys! {
    /// Runs commands only if earlier commands changed a directory.
    pub struct ConditionCommand {
        /// Directories to check. At least one must have changed.
        dirs_changed: Vec<String> as WORDS = ConfigKeyDefault::Required,
        /// Commands to run if a directory has changed.
        commands: Vec<UnconditionalCommand> = ConfigKeyDefault::Required,
    }
}

impl RenderFileConfig {
    /// Loads a render file. The error lists all problems, including unknown placeholders in commands.
    pub fn load(path: &Path) -> Result<RenderFileConfig, ConfigDiagnosticList> {
        let mut document = YamlDocument::read(path);
        let templates: BTreeMap<String, String> = document
            .top_level_value("templates", &<BTreeMap<String, String>>::KIND)
            .unwrap_or_default();
        let files = templates.keys().map(|name| (name.as_str(), "/")).collect();
        let placeholders = RenderCommandPlaceholders {
            role: "role",
            files: &files,
        };
        for key in ["commands", "on-remove", "on_remove"] {
            check_items(&mut document, key, |command: &RenderFileCommand| {
                command.to_step(&placeholders).err()
            });
        }
        check_items(&mut document, "targets", |target: &String| {
            placeholders.expand(target).err()
        });
        document.decode(&RenderFileConfig::KIND)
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

/// Reports the problem that `check` finds in each item of the list under the top-level `key`.
fn check_items<T: HasConfigSchema + DeserializeOwned>(
    document: &mut YamlDocument,
    key: &str,
    check: impl Fn(&T) -> Option<String>,
) {
    let items: Vec<T> = document.top_level_value(key, &<Vec<T>>::KIND).unwrap_or_default();
    for (number, item) in items.iter().enumerate() {
        if let Some(text) = check(item)
            && let Some(location) = document.location_of(&[key.into(), number.to_string()])
        {
            let stage = ConfigErrorStage::Consistency { error: true };
            document.add_problem(ConfigDiagnostic::new(stage, location, text));
        }
    }
}

impl RenderFileCommand {
    /// Converts the command into an executable step by expanding its placeholders. Fails on an unknown
    /// placeholder, an invalid pattern or invalid permissions.
    pub fn to_step(
        &self,
        placeholders: &RenderCommandPlaceholders<'_>,
    ) -> Result<PreparedRenderCommand, String> {
        match self {
            RenderFileCommand::Unconditional(command) => command.to_step(placeholders),
            RenderFileCommand::Condition(condition) => {
                let steps = condition
                    .commands
                    .iter()
                    .map(|command| command.to_step(placeholders));
                Ok(PreparedRenderCommand::Condition {
                    dirs: placeholders.expand_all(&condition.dirs_changed)?,
                    steps: steps.collect::<Result<_, _>>()?,
                })
            }
        }
    }
}

impl UnconditionalCommand {
    fn to_step(&self, placeholders: &RenderCommandPlaceholders<'_>) -> Result<PreparedRenderCommand, String> {
        let mode = |text: &Option<String>| text.as_deref().map(parse_mode).transpose();
        // Placeholder values are escaped, so that they match literally in a glob pattern.
        let pattern =
            |text: &String| CapturingGlobPattern::parse(&placeholders.expand_with(text, escape_glob)?);
        let regex =
            |text: &str| Regex::new(text).map_err(|e| format!("invalid regular expression {text:?}: {e}"));
        Ok(match self {
            Self::Cmd(argv) => PreparedRenderCommand::Run(placeholders.expand_all(argv)?),
            Self::RootCommand(argv) => PreparedRenderCommand::RunAsRoot(placeholders.expand_all(argv)?),
            Self::Sh(text) => {
                PreparedRenderCommand::Run(vec!["sh".into(), "-exc".into(), placeholders.expand(text)?])
            }
            Self::Copy(copy) => PreparedRenderCommand::Copy {
                src: placeholders.expand(&copy.src)?,
                dest: placeholders.expand(&copy.dest)?,
                mode: mode(&copy.mode)?,
            },
            Self::PeekLog(text) => PreparedRenderCommand::PeekLog(placeholders.expand(text)?),
            Self::SplitText(split) => PreparedRenderCommand::Split {
                src: placeholders.expand(&split.src)?,
                section: regex(&split.section)?,
                validate: regex(split.validate.as_deref().unwrap_or_default())?,
                dest: pattern(&split.dest)?,
                mode: mode(&split.mode)?,
            },
            Self::CleanFiles(clean) => PreparedRenderCommand::Clean {
                pattern: pattern(&clean.pattern)?,
                keep_list: placeholders.expand(&clean.keep_list)?,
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

    fn expand_all(&self, texts: &[String]) -> Result<Vec<String>, String> {
        texts.iter().map(|text| self.expand(text)).collect()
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
