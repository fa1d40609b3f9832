//! Parses the `--mount` flags of `RUN`. Container versions include the serialized form, so a new field must be
//! omitted when it has its default value.

use serde_derive::{Deserialize, Serialize};

use super::flag_value::DockerfileFlagValue;
use super::instruction::DockerfileRunInstruction;

/// A `--mount` flag of a Dockerfile `RUN` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileRunMount {
    /// The type and source of the mount.
    pub kind: DockerfileMountKind,
    /// The mount point, with variables unexpanded. It is empty for a secret that only sets a variable.
    pub target: String,
    /// Whether the source path or cache ID is still unexpanded, because it needs the base image's variables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_image_variables: bool,
}

impl DockerfileRunMount {
    /// For a mount with `from=`, returns the name of the vagga container that provides the source stage
    /// or image. Returns `None` for other mounts.
    pub fn container(&self) -> Option<&str> {
        match &self.kind {
            DockerfileMountKind::Bind { from, .. } => from.as_deref(),
            DockerfileMountKind::Cache(cache) => cache.from.as_deref(),
            _ => None,
        }
    }

    pub fn container_mut(&mut self) -> Option<&mut String> {
        match &mut self.kind {
            DockerfileMountKind::Bind { from, .. } => from.as_mut(),
            DockerfileMountKind::Cache(cache) => cache.from.as_mut(),
            _ => None,
        }
    }
}

/// The type of a `RUN --mount` flag, with its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DockerfileMountKind {
    /// A directory that persists between builds.
    Cache(DockerfileCacheMount),
    /// A bind mount of files from the build context, a stage or an image.
    Bind {
        /// The source stage or image, or `None` for the build context.
        from: Option<String>,
        /// The path within the source stage, image or build context.
        source: String,
        /// Whether a stage or image is mounted with `rw`. A mount of the build context is always writable.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        writable: bool,
    },
    /// An empty temporary directory.
    Tmpfs,
    /// A file or variable whose value must not enter the image.
    Secret(DockerfileSecretMount),
}

/// The options of `RUN --mount=type=cache`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileCacheMount {
    /// Name of the cache. Defaults to the mount point.
    pub id: String,
    #[serde(flatten)]
    pub access: DockerfileMountAccess,
    /// The stage or image that provides the initial contents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The directory within `from`, with variables unexpanded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

/// The options of `RUN --mount=type=secret`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileSecretMount {
    pub id: String,
    /// The environment variable that receives the value.
    pub env: Option<String>,
    pub required: bool,
    pub access: DockerfileMountAccess,
}

/// The owner and permissions of a cache directory, secret file or SSH socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerfileMountAccess {
    pub uid: DockerfileFlagValue,
    pub gid: DockerfileFlagValue,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<DockerfileFlagValue>,
}

/// The options of `RUN --mount=type=ssh`, with variables unexpanded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerfileSshMount {
    pub id: String,
    pub target: Option<String>,
    pub required: bool,
    pub access: DockerfileMountAccess,
}

/// Parses a `--mount` value such as `type=cache,target=/x`, and adds the mount to `run`.
pub fn add_mount(run: &mut DockerfileRunInstruction, text: &str) -> Result<(), String> {
    let (mut kind, mut target, mut id, mut source, mut from) = ("bind", None, None, None, None);
    let (mut required, mut writable, mut env) = (false, false, None);
    let mut access = DockerfileMountAccess {
        uid: DockerfileFlagValue::Number(0),
        gid: DockerfileFlagValue::Number(0),
        mode: None,
    };
    for part in text.split(',') {
        let (name, value) = part.split_once('=').unwrap_or((part, "true"));
        match name.trim() {
            "type" => kind = value,
            "target" | "dst" | "destination" => target = Some(value.to_string()),
            "id" => id = Some(value),
            "source" | "src" => source = Some(value),
            "from" => from = Some(value.to_string()),
            "required" => required = value != "false",
            "env" => env = Some(value.to_string()),
            "uid" => access.uid = DockerfileFlagValue::parse(value, 10),
            "gid" => access.gid = DockerfileFlagValue::parse(value, 10),
            "mode" => access.mode = Some(DockerfileFlagValue::parse(value, 8)),
            "ro" | "readonly" => writable = value == "false",
            "rw" | "readwrite" => writable = value != "false",
            "sharing" | "size" => {}
            name => return Err(format!("--mount: unsupported option {name}; remove it")),
        }
    }
    let kind = match kind {
        "ssh" => {
            run.ssh_mounts.push(DockerfileSshMount {
                id: id.unwrap_or("default").into(),
                target,
                required,
                access,
            });
            return Ok(());
        }
        "secret" => {
            let id = source.or(id).or_else(|| target.as_ref()?.rsplit('/').next());
            let id = id.ok_or("--mount: type=secret needs id= or target=")?.to_string();
            target.get_or_insert_with(|| match env {
                Some(_) => String::new(),
                None => format!("/run/secrets/{}", id.rsplit('/').next().unwrap_or_default()),
            });
            DockerfileMountKind::Secret(DockerfileSecretMount {
                id,
                env,
                required,
                access,
            })
        }
        "cache" => DockerfileMountKind::Cache(DockerfileCacheMount {
            id: id.or(target.as_deref()).unwrap_or_default().into(),
            access,
            source: source.filter(|_| from.is_some()).map(String::from),
            from,
        }),
        "tmpfs" => DockerfileMountKind::Tmpfs,
        "bind" => DockerfileMountKind::Bind {
            writable: writable && from.is_some(),
            from,
            source: source.unwrap_or("/").into(),
        },
        kind => {
            return Err(format!(
                "--mount: unsupported type={kind}; use bind, cache, secret, ssh or tmpfs"
            ));
        }
    };
    let target =
        target.ok_or("--mount: target= is missing; add the mount point, such as target=/var/cache")?;
    run.mounts.push(DockerfileRunMount {
        kind,
        target,
        has_image_variables: false,
    });
    Ok(())
}
