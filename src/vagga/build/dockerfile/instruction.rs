//! Instructions as values. Words with variables stay as they are written: what they stand for is known when
//! the instruction is carried out, since images bring variables.

use serde_derive::{Deserialize, Serialize};

use super::text::{begins_document, Document, Fault, Line};
use super::words;
use crate::vagga::expansion::Budget;

/// What one instruction does. What tells nothing about files and programs (`EXPOSE`, `LABEL`…) is left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// `FROM`
    From {
        /// Image, or an earlier stage.
        image: String,
        /// `--platform`
        platform: Option<String>,
        /// `AS`
        name: Option<String>,
    },
    /// `ARG`
    Arg {
        /// The variable.
        name: String,
        /// Its default, as it is written.
        default: Option<String>,
        /// What was given from outside, or the value of the same `ARG` before the first `FROM`.
        given: Option<String>,
    },
    /// `ENV`
    Env(Vec<(String, String)>),
    /// `RUN`
    Run(Run),
    /// `COPY`, `ADD`
    Copy(Copy),
    /// `WORKDIR`
    WorkDir(String),
    /// `USER`
    User(String),
    /// `VOLUME`
    Volume(Vec<String>),
    /// `SHELL`
    Shell(Vec<String>),
    /// `ENTRYPOINT`
    Entrypoint(Program),
    /// `CMD`
    Cmd(Program),
    /// `ONBUILD`: for those who begin with this stage.
    OnBuild(Box<Op>),
    /// Nothing but that the container has to be there, for a `RUN` that mounts files of several.
    Need(String),
    /// A stage that begins with another one of the file: variables of `ARG` are forgotten.
    Stage,
}

/// What is run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Program {
    /// Text for the shell.
    Text(String),
    /// A program and its arguments.
    Words(Vec<String>),
}

/// `RUN`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// What.
    pub program: Program,
    /// `--mount`, in their order.
    pub mounts: Vec<Mount>,
    /// `--network=none`
    pub isolated: bool,
}

/// `--mount` of a `RUN`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// What is mounted.
    pub kind: MountKind,
    /// Where.
    pub target: String,
}

impl Mount {
    /// The container whose files are mounted.
    pub fn container(&self) -> Option<&str> {
        match &self.kind {
            MountKind::Bind { from, .. } => from.as_deref(),
            _ => None,
        }
    }
}

/// Kinds of mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// A directory that stays from build to build.
    Cache(Cache),
    /// Files of the context, or of a stage or image.
    Bind {
        /// Stage or image; `None`: the context.
        from: Option<String>,
        /// Path there.
        source: String,
    },
    /// An empty directory.
    Tmpfs,
}

/// `type=cache`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cache {
    /// Its name.
    pub id: String,
    /// Whom it belongs to.
    pub uid: u32,
    /// And the group.
    pub gid: u32,
}

/// `COPY`, `ADD`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copy {
    /// What.
    pub sources: Vec<String>,
    /// Files whose content is in the Dockerfile.
    pub documents: Vec<Inline>,
    /// Where to.
    pub target: String,
    /// Stage or image; `None`: the context.
    pub from: Option<String>,
    /// `--chown`
    pub owner: Option<String>,
    /// `--chmod`
    pub mode: Option<u32>,
    /// `--exclude`
    pub exclude: Vec<String>,
    /// `--parents`
    pub parents: bool,
    /// `ADD`: archives are unpacked, addresses are fetched.
    pub adds: bool,
    /// `--checksum` of an address.
    pub sha256: Option<String>,
}

/// A file whose content is in the Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inline {
    /// Its name, if it goes to a directory.
    pub name: String,
    /// What is in it.
    pub content: String,
    /// Variables in it are replaced.
    pub expands: bool,
}

/// Instructions without a meaning for files and programs.
const SILENT: [&str; 5] = ["EXPOSE", "LABEL", "MAINTAINER", "HEALTHCHECK", "STOPSIGNAL"];

/// Reads an instruction; `None` if it means nothing here.
pub fn parse(line: &Line, escape: char) -> Result<Option<Op>, Fault> {
    let fail = |text: String| Fault::new(line.number, format!("{}: {text}", line.keyword));
    let rest = line.rest.trim();
    if rest.is_empty() && !matches!(line.keyword.as_str(), "CMD" | "ENTRYPOINT") {
        return Err(fail("an argument is required".into()));
    }
    let op = match line.keyword.as_str() {
        "FROM" => from(rest),
        "ARG" => arg(rest, escape),
        "ENV" => variables(rest).map(Op::Env),
        "RUN" => run(rest, &line.documents).map(Op::Run),
        "COPY" | "ADD" => copy(rest, &line.documents, line.keyword == "ADD").map(Op::Copy),
        "WORKDIR" => Ok(Op::WorkDir(rest.into())),
        "USER" => Ok(Op::User(rest.into())),
        "VOLUME" => Ok(Op::Volume(match program(rest) {
            Program::Words(paths) => paths,
            Program::Text(text) => words::split(&text),
        })),
        "SHELL" => match program(rest) {
            Program::Words(words) if !words.is_empty() => Ok(Op::Shell(words)),
            _ => Err("expected a JSON array, such as [\"/bin/bash\", \"-c\"]".into()),
        },
        "ENTRYPOINT" => Ok(Op::Entrypoint(program(rest))),
        "CMD" => Ok(Op::Cmd(program(rest))),
        "ONBUILD" => return on_build(line, escape),
        known if SILENT.contains(&known) => return Ok(None),
        _ => {
            let text = format!("unknown Dockerfile instruction {}", line.keyword);
            return Err(Fault::new(line.number, text));
        }
    };
    op.map(Some).map_err(fail)
}

fn on_build(line: &Line, escape: char) -> Result<Option<Op>, Fault> {
    let (keyword, rest) = line
        .rest
        .split_once(char::is_whitespace)
        .unwrap_or((&line.rest, ""));
    let inner = Line {
        keyword: keyword.to_ascii_uppercase(),
        rest: rest.trim_start().into(),
        ..line.clone()
    };
    if matches!(inner.keyword.as_str(), "ONBUILD" | "FROM" | "MAINTAINER") {
        let text = format!("ONBUILD: {} is not allowed after ONBUILD", inner.keyword);
        return Err(Fault::new(line.number, text));
    }
    Ok(parse(&inner, escape)?.map(|op| Op::OnBuild(Box::new(op))))
}

fn from(rest: &str) -> Result<Op, String> {
    let (flags, rest) = flags(rest);
    let mut platform = None;
    for (name, value) in flags {
        match name.as_str() {
            "platform" => platform = Some(value),
            _ => {
                return Err(format!(
                    "unsupported flag --{name}; FROM supports only --platform"
                ))
            }
        }
    }
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (image, name) = match words[..] {
        [image] => (image, None),
        [image, r#as, name] if r#as.eq_ignore_ascii_case("as") => (image, Some(name.to_ascii_lowercase())),
        _ => return Err("expected FROM IMAGE or FROM IMAGE AS NAME".into()),
    };
    // The name becomes part of a container's name, and thus of a directory's.
    if let Some(name) = name.as_ref().filter(|name| name.contains(['/', '\0'])) {
        return Err(format!(
            "invalid stage name {name:?}; use letters, digits, `-`, `_` and `.`"
        ));
    }
    Ok(Op::From {
        image: image.into(),
        platform,
        name,
    })
}

fn arg(rest: &str, escape: char) -> Result<Op, String> {
    let words = words::split(rest);
    let [word] = &words[..] else {
        return Err("only one variable per ARG is supported; write a separate ARG for each".into());
    };
    let (name, default) = match word.split_once('=') {
        Some((name, default)) => (name, Some(default.to_string())),
        None => (word.as_str(), None),
    };
    Ok(Op::Arg {
        name: words::expand(name, escape, &Budget::default(), &mut |_| None)?,
        default,
        given: None,
    })
}

/// `A=1 B="2 3"`, or the older `A 1 2`.
fn variables(rest: &str) -> Result<Vec<(String, String)>, String> {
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

/// A list in JSON, or text.
fn program(rest: &str) -> Program {
    match serde_json::from_str(rest) {
        Ok(words) if rest.starts_with('[') => Program::Words(words),
        _ => Program::Text(rest.into()),
    }
}

/// The flags before the rest: names without dashes, with their values.
fn flags(rest: &str) -> (Vec<(String, String)>, &str) {
    let mut all = Vec::new();
    let mut rest = rest.trim_start();
    while let Some(behind) = rest.strip_prefix("--") {
        let word = words::split(behind).into_iter().next().unwrap_or_default();
        rest = behind.get(word.len()..).unwrap_or_default().trim_start();
        let word = word.replace(['"', '\''], "");
        let (name, value) = word.split_once('=').unwrap_or((&word, "true"));
        all.push((name.to_string(), value.to_string()));
    }
    (all, rest)
}

fn run(rest: &str, documents: &[Document]) -> Result<Run, String> {
    let (flags, rest) = flags(rest);
    let mut run = Run {
        program: script(rest, documents),
        mounts: Vec::new(),
        isolated: false,
    };
    for (name, value) in flags {
        match (name.as_str(), value.as_str()) {
            ("mount", value) => run.mounts.extend(mount(value)?),
            ("network", "none") => run.isolated = true,
            ("network", "default" | "host") | ("security", "sandbox") => {}
            ("security", _) => {
                return Err(
                    "--security=insecure is not supported: builds run without privileges on the host; \
                     remove the flag"
                        .into(),
                )
            }
            _ => {
                return Err(format!(
                    "unsupported flag --{name}={value}; remove it from this Dockerfile instruction"
                ))
            }
        }
    }
    Ok(run)
}

/// Here-documents go to the shell with the command; alone they are the script.
fn script(rest: &str, documents: &[Document]) -> Program {
    let alone = || begins_document(rest).is_some() && words::split(rest).len() == 1;
    match documents {
        [] => program(rest),
        [document] if alone() => Program::Text(document.content.clone()),
        all => {
            let mut text = format!("{rest}\n");
            for document in all {
                text.push_str(&format!("{}{}\n", document.content, document.name));
            }
            Program::Text(text)
        }
    }
}

/// `type=cache,target=/x,…`; `None`: it is not there, as Docker has it for secrets that were not given.
fn mount(text: &str) -> Result<Option<Mount>, String> {
    let (mut kind, mut target, mut id, mut source, mut from) = ("bind", None, None, None, None);
    let mut required = false;
    let (mut uid, mut gid) = (0, 0);
    for part in text.split(',') {
        let (name, value) = part.split_once('=').unwrap_or((part, "true"));
        match name.trim() {
            "type" => kind = value,
            "target" | "dst" | "destination" => target = Some(value),
            "id" => id = Some(value),
            "source" | "src" => source = Some(value),
            "from" => from = Some(value.to_string()),
            "required" => required = value != "false",
            "uid" => uid = value.parse().map_err(|_| "--mount: uid= must be a number")?,
            "gid" => gid = value.parse().map_err(|_| "--mount: gid= must be a number")?,
            "sharing" | "ro" | "readonly" | "mode" | "size" | "env" => {}
            "rw" | "readwrite" => {}
            name => return Err(format!("--mount: unsupported option {name}; remove it")),
        }
    }
    if matches!(kind, "secret" | "ssh") {
        return match required {
            true => Err(format!(
                "--mount=type={kind},required is not supported: vagga does not pass secrets or SSH agents \
                 to builds; remove `required` if the command can run without the mount"
            )),
            false => Ok(None),
        };
    }
    let target = target
        .ok_or("--mount: target= is missing; add the mount point, such as target=/var/cache")?
        .to_string();
    let kind = match kind {
        "cache" if from.is_some() => {
            return Err("--mount: type=cache with from= is not supported; remove from=".into())
        }
        "cache" => MountKind::Cache(Cache {
            id: id.unwrap_or(&target).into(),
            uid,
            gid,
        }),
        "tmpfs" => MountKind::Tmpfs,
        "bind" => MountKind::Bind {
            from,
            source: source.unwrap_or("/").into(),
        },
        kind => {
            return Err(format!(
                "--mount: unsupported type={kind}; use bind, cache or tmpfs"
            ))
        }
    };
    Ok(Some(Mount { kind, target }))
}

fn copy(rest: &str, documents: &[Document], adds: bool) -> Result<Copy, String> {
    let (flags, rest) = flags(rest);
    let mut words = match program(rest) {
        Program::Words(words) => words,
        Program::Text(text) => words::split(&text),
    };
    let target = words.pop().filter(|_| !words.is_empty());
    let mut copy = Copy {
        target: target.ok_or("expected one or more sources and a destination")?,
        sources: words
            .into_iter()
            .filter(|w| begins_document(w).is_none())
            .collect(),
        documents: documents.iter().map(inline).collect(),
        from: None,
        owner: None,
        mode: None,
        exclude: Vec::new(),
        parents: false,
        adds,
        sha256: None,
    };
    for (name, value) in flags {
        match name.as_str() {
            "from" if !adds => copy.from = Some(value),
            "chown" => copy.owner = Some(value),
            "chmod" => {
                let mode = u32::from_str_radix(&value, 8).ok().filter(|mode| *mode <= 0o7777);
                copy.mode =
                    Some(mode.ok_or(format!("--chmod={value}: expected an octal mode, such as 755"))?);
            }
            "exclude" => copy.exclude.push(value),
            "parents" => copy.parents = value != "false",
            // How layers are put together is vagga's business.
            "link" => {}
            "checksum" if adds => {
                let digest = value.strip_prefix("sha256:");
                copy.sha256 = Some(digest.ok_or("--checksum: expected sha256:DIGEST")?.into());
            }
            _ => {
                return Err(format!(
                    "unsupported flag --{name}; remove it from this Dockerfile instruction"
                ))
            }
        }
    }
    Ok(copy)
}

fn inline(document: &Document) -> Inline {
    Inline {
        name: document.name.clone(),
        content: document.content.clone(),
        expands: document.expands,
    }
}
