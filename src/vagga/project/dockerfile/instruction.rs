//! Parses Dockerfile instructions. Variables are left unexpanded until the instruction runs, because base
//! images can define variables too.

use common::config::duration;
use serde_derive::{Deserialize, Serialize};
use vagga_base::expansion::InputExpansionByteBudget;

use super::flag_value::DockerfileFlagValue;
use super::lexer::{DockerfileHeredoc, DockerfileLogicalLine, DockerfileSyntaxError, parse_heredoc_marker};
use super::mount::{DockerfileRunMount, DockerfileSshMount, add_mount};
use super::words;
use crate::dockerfile::health_check::ImageHealthCheck;

/// A parsed Dockerfile instruction. Instructions that affect neither files nor commands, such as `LABEL`,
/// are not represented.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DockerfileOperation {
    /// A `FROM` instruction.
    From {
        /// The base image, or the name of an earlier stage.
        image: String,
        /// The value of `--platform`.
        platform: Option<String>,
        /// The stage name that follows `AS`.
        name: Option<String>,
    },
    /// An `ARG` instruction.
    Arg {
        /// Name of the build argument.
        name: String,
        /// The default value, with variables unexpanded.
        default: Option<String>,
        /// The value that overrides the default. It comes from the `!Dockerfile` step in vagga's
        /// configuration, or from an `ARG` of the same name before the first `FROM`.
        #[serde(rename = "given")]
        supplied: Option<String>,
    },
    /// An `ENV` instruction, with its name and value pairs.
    Env(Vec<(String, String)>),
    /// A `RUN` instruction.
    Run(DockerfileRunInstruction),
    /// A `COPY` or `ADD` instruction.
    Copy(DockerfileCopyInstruction),
    /// A `WORKDIR` instruction.
    WorkDir(String),
    /// A `USER` instruction.
    User(String),
    /// A `VOLUME` instruction.
    Volume(Vec<String>),
    /// An `EXPOSE` instruction.
    Expose(String),
    /// A `SHELL` instruction.
    Shell(Vec<String>),
    /// A `HEALTHCHECK` instruction.
    HealthCheck(ImageHealthCheck),
    /// A `STOPSIGNAL` instruction.
    StopSignal(String),
    /// An `ENTRYPOINT` instruction.
    Entrypoint(DockerfileCommandForm),
    /// A `CMD` instruction.
    Cmd(DockerfileCommandForm),
    /// An `ONBUILD` instruction. The wrapped instruction does not run in the current build stage, but in each
    /// stage that is based on it.
    OnBuild(Box<DockerfileOperation>),
    /// Declares that the build depends on the named vagga container, and does nothing else. This is not a
    /// real Dockerfile instruction. vagga inserts it before a `RUN` instruction that mounts files from
    /// several stages or images, each of which is built as a separate container.
    Need(String),
    /// Marks the start of a build stage that is based on another stage of the same Dockerfile.
    Stage,
}

impl DockerfileOperation {
    /// Returns the name of the container whose image the instruction needs.
    pub fn container(&self) -> Option<&str> {
        match self {
            DockerfileOperation::Copy(copy) => copy.from.as_deref(),
            DockerfileOperation::Run(run) => run.mounts.iter().find_map(|mount| mount.container()),
            DockerfileOperation::Need(container) => Some(container),
            _ => None,
        }
    }

    /// Returns all references to other stages and images, so that they can be renamed.
    pub fn containers_mut(&mut self) -> Vec<&mut String> {
        match self {
            DockerfileOperation::Copy(copy) => copy.from.iter_mut().collect(),
            DockerfileOperation::Run(run) => {
                run.mounts.iter_mut().filter_map(|m| m.container_mut()).collect()
            }
            DockerfileOperation::Need(container) => vec![container],
            _ => Vec::new(),
        }
    }
}

/// The command of a `RUN`, `CMD` or `ENTRYPOINT` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DockerfileCommandForm {
    /// The shell form, which is a script passed to the shell.
    Text(String),
    /// The exec form, which is a program and its arguments.
    Words(Vec<String>),
}

/// A parsed Dockerfile `RUN` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileRunInstruction {
    /// The command to run.
    pub program: DockerfileCommandForm,
    /// The `--mount` flags, in the order written.
    pub mounts: Vec<DockerfileRunMount>,
    /// SSH mounts provide no files, so they are not part of the version.
    #[serde(skip)]
    pub ssh_mounts: Vec<DockerfileSshMount>,
    /// Whether `--network=none` was specified.
    pub isolated: bool,
    /// A here-document that starts with `#!`. It is mounted at [`HEREDOC_SCRIPT_PATH`], which `program` runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
}

pub const HEREDOC_SCRIPT_PATH: &str = "/run/vagga-heredoc";

/// A parsed Dockerfile `COPY` or `ADD` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileCopyInstruction {
    /// Source paths, patterns or URLs.
    pub sources: Vec<String>,
    /// Source files that are given inline as here-documents.
    pub documents: Vec<DockerfileInlineFile>,
    /// The destination path.
    pub target: String,
    /// The source stage or image, or `None` for the build context.
    pub from: Option<String>,
    /// The value of `--chown`.
    pub owner: Option<String>,
    /// The value of `--chmod`.
    pub mode: Option<DockerfileFlagValue>,
    /// The patterns of all `--exclude` flags.
    pub exclude: Vec<String>,
    /// Whether `--parents` was specified.
    pub parents: bool,
    /// Whether this is an `ADD` instruction, which also unpacks archives and downloads URLs.
    #[serde(rename = "adds")]
    pub is_add: bool,
    /// The SHA-256 digest from `--checksum`, for a URL source.
    pub sha256: Option<String>,
    /// Whether `sources` is still unexpanded, because it needs the base image's variables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_image_variables: bool,
}

/// A file whose content is given as a here-document in a `COPY` or `ADD` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileInlineFile {
    /// The file name to use if the destination is a directory.
    pub name: String,
    pub content: String,
    /// Whether variables in `content` are expanded.
    pub expands: bool,
}

/// Instructions that are ignored because they affect neither files nor commands.
const IGNORED_INSTRUCTIONS: [&str; 2] = ["LABEL", "MAINTAINER"];

/// Parses one instruction. An ignored instruction yields no operation, and `ARG` yields one per variable.
pub fn parse(
    line: &DockerfileLogicalLine,
    escape: char,
) -> Result<Vec<DockerfileOperation>, DockerfileSyntaxError> {
    let fail = |text: String| DockerfileSyntaxError::new(line.number, format!("{}: {text}", line.keyword));
    let rest = line.rest.trim();
    if rest.is_empty() && !matches!(line.keyword.as_str(), "CMD" | "ENTRYPOINT") {
        return Err(fail(
            "an argument is required; add one after the instruction, or remove the line".into(),
        ));
    }
    let op = match line.keyword.as_str() {
        "FROM" => parse_from(rest),
        "ARG" => {
            return words::split(rest)
                .iter()
                .map(|word| parse_arg(word, escape).map_err(fail))
                .collect();
        }
        "ENV" => parse_env(rest).map(DockerfileOperation::Env),
        "RUN" => parse_run(rest, &line.documents).map(DockerfileOperation::Run),
        "COPY" | "ADD" => {
            parse_copy(rest, &line.documents, line.keyword == "ADD").map(DockerfileOperation::Copy)
        }
        "WORKDIR" => Ok(DockerfileOperation::WorkDir(rest.into())),
        "USER" => Ok(DockerfileOperation::User(rest.into())),
        "VOLUME" => Ok(DockerfileOperation::Volume(match parse_command(rest) {
            DockerfileCommandForm::Words(paths) => paths,
            DockerfileCommandForm::Text(text) => words::split(&text),
        })),
        "EXPOSE" => Ok(DockerfileOperation::Expose(rest.into())),
        "SHELL" => match parse_command(rest) {
            DockerfileCommandForm::Words(words) if !words.is_empty() => Ok(DockerfileOperation::Shell(words)),
            _ => Err("expected a JSON array, such as [\"/bin/bash\", \"-c\"]".into()),
        },
        "HEALTHCHECK" => parse_health_check(rest).map(DockerfileOperation::HealthCheck),
        "STOPSIGNAL" => Ok(DockerfileOperation::StopSignal(rest.into())),
        "ENTRYPOINT" => Ok(DockerfileOperation::Entrypoint(parse_command(rest))),
        "CMD" => Ok(DockerfileOperation::Cmd(parse_command(rest))),
        "ONBUILD" => return parse_on_build(line, escape),
        keyword if IGNORED_INSTRUCTIONS.contains(&keyword) => return Ok(Vec::new()),
        _ => {
            let text = format!(
                "unknown Dockerfile instruction {}; check its spelling, and that the previous line ends \
                 with a backslash if this one continues it",
                line.keyword
            );
            return Err(DockerfileSyntaxError::new(line.number, text));
        }
    };
    op.map(|op| vec![op]).map_err(fail)
}

fn parse_on_build(
    line: &DockerfileLogicalLine,
    escape: char,
) -> Result<Vec<DockerfileOperation>, DockerfileSyntaxError> {
    let (keyword, rest) = line
        .rest
        .split_once(char::is_whitespace)
        .unwrap_or((&line.rest, ""));
    let inner = DockerfileLogicalLine {
        keyword: keyword.to_ascii_uppercase(),
        rest: rest.trim_start().into(),
        ..line.clone()
    };
    if matches!(inner.keyword.as_str(), "ONBUILD" | "FROM" | "MAINTAINER") {
        let text = format!(
            "ONBUILD: {} is not allowed after ONBUILD; remove this line",
            inner.keyword
        );
        return Err(DockerfileSyntaxError::new(line.number, text));
    }
    Ok(parse(&inner, escape)?
        .into_iter()
        .map(|op| DockerfileOperation::OnBuild(Box::new(op)))
        .collect())
}

fn parse_from(rest: &str) -> Result<DockerfileOperation, String> {
    let (flags, rest) = split_flags(rest);
    let mut platform = None;
    for (name, value) in flags {
        match name.as_str() {
            "platform" => platform = Some(value),
            _ => {
                return Err(format!(
                    "unsupported flag --{name}; FROM supports only --platform"
                ));
            }
        }
    }
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (image, name) = match words[..] {
        [image] => (image, None),
        [image, r#as, name] if r#as.eq_ignore_ascii_case("as") => (image, Some(name.to_ascii_lowercase())),
        _ => return Err("expected FROM IMAGE or FROM IMAGE AS NAME".into()),
    };
    // vagga builds a Dockerfile stage as a container and uses the stage name in the container's directory
    // name. The name must therefore not contain `/` or NUL.
    if let Some(name) = name.as_ref().filter(|name| name.contains(['/', '\0'])) {
        return Err(format!(
            "invalid stage name {name:?}; use letters, digits, `-`, `_` and `.`"
        ));
    }
    Ok(DockerfileOperation::From {
        image: image.into(),
        platform,
        name,
    })
}

fn parse_arg(word: &str, escape: char) -> Result<DockerfileOperation, String> {
    let (name, default) = match word.split_once('=') {
        Some((name, default)) => (name, Some(default.to_string())),
        None => (word, None),
    };
    Ok(DockerfileOperation::Arg {
        name: words::expand(name, escape, &InputExpansionByteBudget::default(), &mut |_| None)?,
        default,
        supplied: None,
    })
}

/// Parses the arguments of `ENV`, either as `A=1 B="2 3"` or in the legacy form `A 1 2`.
fn parse_env(rest: &str) -> Result<Vec<(String, String)>, String> {
    let words = words::split(rest);
    if words.first().is_some_and(|word| !word.contains('=')) {
        let (name, value) = rest
            .split_once(char::is_whitespace)
            .ok_or("expected NAME=VALUE")?;
        return Ok(vec![(name.into(), value.trim().into())]);
    }
    let pair = |word: &String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_string(), value.to_string())),
        _ => Err(format!("expected NAME=VALUE, found {word:?}")),
    };
    words.iter().map(pair).collect()
}

fn parse_health_check(rest: &str) -> Result<ImageHealthCheck, String> {
    let (flags, rest) = split_flags(rest);
    let (kind, command) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let test = match (kind.to_ascii_uppercase().as_str(), parse_command(command.trim())) {
        ("NONE", _) if command.is_empty() => vec!["NONE".into()],
        ("CMD", DockerfileCommandForm::Words(words)) if !words.is_empty() => {
            [vec!["CMD".into()], words].concat()
        }
        ("CMD", DockerfileCommandForm::Text(text)) if !text.is_empty() => vec!["CMD-SHELL".into(), text],
        _ => return Err("expected NONE, or CMD followed by a command".into()),
    };
    let mut check = ImageHealthCheck {
        test,
        ..ImageHealthCheck::default()
    };
    for (name, value) in flags {
        let expected = |kind: &str| format!("--{name}={value}: expected {kind}");
        let time = duration::parse_compose(if value == "0" { "0s" } else { &value });
        let time = time.ok_or_else(|| expected("a duration, such as 30s"));
        match name.as_str() {
            "interval" => check.interval = Some(time?),
            "timeout" => check.timeout = Some(time?),
            "start-period" => check.start_period = Some(time?),
            "start-interval" => check.start_interval = Some(time?),
            "retries" => check.retries = Some(value.parse().map_err(|_| expected("a number"))?),
            _ => return Err(unsupported_flag(&name)),
        }
    }
    Ok(check)
}

fn unsupported_flag(flag: &str) -> String {
    format!("unsupported flag --{flag}; remove it from this Dockerfile instruction")
}

/// Parses a command in exec form (a JSON array), falling back to shell form.
fn parse_command(rest: &str) -> DockerfileCommandForm {
    match serde_json::from_str(rest) {
        Ok(words) if rest.starts_with('[') => DockerfileCommandForm::Words(words),
        _ => DockerfileCommandForm::Text(rest.into()),
    }
}

/// Splits the leading `--name=value` flags from an instruction's arguments. Returns the flags without their
/// dashes, and the remaining text.
fn split_flags(rest: &str) -> (Vec<(String, String)>, &str) {
    let mut all = Vec::new();
    let mut rest = rest.trim_start();
    while let Some(after_dashes) = rest.strip_prefix("--") {
        let word = words::split(after_dashes).into_iter().next().unwrap_or_default();
        rest = after_dashes.get(word.len()..).unwrap_or_default().trim_start();
        let word = word.replace(['"', '\''], "");
        let (name, value) = word.split_once('=').unwrap_or((&word, "true"));
        all.push((name.to_string(), value.to_string()));
    }
    (all, rest)
}

fn parse_run(rest: &str, documents: &[DockerfileHeredoc]) -> Result<DockerfileRunInstruction, String> {
    let (flags, rest) = split_flags(rest);
    let mut run = DockerfileRunInstruction {
        program: command_with_heredocs(rest, documents),
        mounts: Vec::new(),
        ssh_mounts: Vec::new(),
        isolated: false,
        script: None,
    };
    if let DockerfileCommandForm::Text(text) = &mut run.program
        && !documents.is_empty()
        && text.starts_with("#!")
    {
        run.script = Some(std::mem::replace(text, HEREDOC_SCRIPT_PATH.into()));
    }
    for (name, value) in flags {
        match (name.as_str(), value.as_str()) {
            ("mount", value) => add_mount(&mut run, value)?,
            ("network", "none") => run.isolated = true,
            ("network", "default" | "host") | ("security", "sandbox") => {}
            ("security", _) => {
                return Err(
                    "--security=insecure is not supported: builds run without privileges on the host; \
                     remove the flag"
                        .into(),
                );
            }
            _ => return Err(unsupported_flag(&format!("{name}={value}"))),
        }
    }
    Ok(run)
}

/// Builds the command of a `RUN` instruction that may have here-documents. If the instruction consists only
/// of a here-document, that document is the script. Otherwise the here-documents are passed to the shell
/// together with the command.
fn command_with_heredocs(rest: &str, documents: &[DockerfileHeredoc]) -> DockerfileCommandForm {
    let is_heredoc_only = || parse_heredoc_marker(rest).is_some() && words::split(rest).len() == 1;
    match documents {
        [] => parse_command(rest),
        [document] if is_heredoc_only() => DockerfileCommandForm::Text(document.content.clone()),
        all => {
            let mut text = format!("{rest}\n");
            for document in all {
                text.push_str(&format!("{}{}\n", document.content, document.name));
            }
            DockerfileCommandForm::Text(text)
        }
    }
}

fn parse_copy(
    rest: &str,
    documents: &[DockerfileHeredoc],
    is_add: bool,
) -> Result<DockerfileCopyInstruction, String> {
    let (flags, rest) = split_flags(rest);
    let mut words = match parse_command(rest) {
        DockerfileCommandForm::Words(words) => words,
        DockerfileCommandForm::Text(text) => words::split(&text),
    };
    let target = words.pop().filter(|_| !words.is_empty());
    let mut copy = DockerfileCopyInstruction {
        target: target.ok_or("expected one or more sources and a destination, such as `src/ /app/`")?,
        sources: words
            .into_iter()
            .filter(|w| parse_heredoc_marker(w).is_none())
            .collect(),
        documents: documents.iter().map(to_inline_file).collect(),
        from: None,
        owner: None,
        mode: None,
        exclude: Vec::new(),
        parents: false,
        is_add,
        sha256: None,
        has_image_variables: false,
    };
    for (name, value) in flags {
        match name.as_str() {
            "from" if !is_add => copy.from = Some(value),
            "chown" => copy.owner = Some(value),
            "chmod" => copy.mode = Some(DockerfileFlagValue::parse(&value, 8)),
            "exclude" => copy.exclude.push(value),
            "parents" => copy.parents = value != "false",
            // Ignore `COPY --link`. It only affects how image layers are composed, which vagga decides
            // itself.
            "link" => {}
            "checksum" if is_add => {
                let digest = value.strip_prefix("sha256:");
                copy.sha256 = Some(digest.ok_or("--checksum: expected sha256:DIGEST")?.into());
            }
            _ => return Err(unsupported_flag(&name)),
        }
    }
    Ok(copy)
}

fn to_inline_file(document: &DockerfileHeredoc) -> DockerfileInlineFile {
    DockerfileInlineFile {
        name: document.name.clone(),
        content: document.content.clone(),
        expands: document.expands,
    }
}
