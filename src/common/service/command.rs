//! The program of a service, and the keys that every kind of command has.

use serde_derive::{Deserialize, Serialize};

use crate::config::keys::{HasConfigSchema, keys};
use crate::config::{ConfigValueSchema, YamlTagSchema};

/// The value of a `run` key: the script or program that a command executes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandScriptOrArgv {
    /// A script for the container's shell (a scalar in YAML).
    Shell(String),
    /// A program and its fixed arguments (a sequence in YAML).
    Command(Vec<String>),
    /// The image's own entrypoint and command (`!Image` in YAML).
    Image(ImageEntrypointOptions),
}

impl Default for CommandScriptOrArgv {
    fn default() -> Self {
        CommandScriptOrArgv::Image(ImageEntrypointOptions::default())
    }
}

impl HasConfigSchema for CommandScriptOrArgv {
    const KIND: ConfigValueSchema = ConfigValueSchema::ShellOrCommand;
}

keys! {
    /// Runs the image's own entrypoint and command, with its working directory and user. The container must be
    /// built with `!FromImage` or `!Dockerfile`.
    #[derive(Default, Eq)]
    pub struct ImageEntrypointOptions {
        /// Overrides the image's entrypoint. If this is set, the image's command is ignored.
        entrypoint: Option<Vec<String>>,
        /// Overrides the image's command, which is passed to the entrypoint. Command-line arguments override both.
        command: Option<Vec<String>>,
        /// Overrides the image's user. Write `USER` or `USER:GROUP`, with numeric IDs or names from the image.
        user: Option<String>,
        /// Additional groups of the user, as numeric IDs or names from the image.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        group_add: Vec<String>,
        /// Does not mount the project at `/work`. Volumes can still mount project files.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        hide_project: bool,
        /// Maps a non-root user to your host user if the command mounts a project directory with `!BindRW`, so
        /// that it can write there.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        map_user: bool,
    }
}

/// Schema of the `run` key for a process in a container. In addition to a script or an argument list, the key
/// accepts `!Image`.
pub(super) const RUN: ConfigValueSchema = ConfigValueSchema::Or(
    &CommandScriptOrArgv::KIND,
    &[YamlTagSchema {
        tag: "Image",
        kind: ImageEntrypointOptions::KIND,
        doc: "Runs the image's own entrypoint and command.",
    }],
);

const DIGITS: ConfigValueSchema = ConfigValueSchema::Digits;

keys! {
    /// Keys shared by all kinds of commands.
    #[derive(Default)]
    pub struct CommonCommandOptions {
        /// Description shown in the command list and by `vagga NAME --help`.
        description: Option<String>,
        /// Heading under which the command is listed. Commands without a heading come first.
        group: Option<String>,
        /// Alternative names. If two commands have the same alias, the first one gets it.
        aliases: Vec<String>,
        /// Commands to run before this one.
        prerequisites: Vec<String>,
        /// Message printed to stderr after the command starts.
        banner: Option<String>,
        /// Seconds to wait before printing the banner. It is not printed if the command has already failed.
        banner_delay: Option<u32>,
        /// Message printed after the command succeeds. It has no effect on individual services of a group.
        epilog: Option<String>,
        /// Tags for selecting services with `--only` and `--exclude`.
        tags: Vec<String>,
        /// Name of a symlink that runs this command directly. Create it with `vagga update_symlinks`.
        symlink_name: Option<String>,
        /// Runs the command with only a loopback interface. The services of a group share one isolated network.
        isolate_network: bool,
        /// Warns if `fs.inotify.max_user_watches` is below this value.
        expect_inotify_limit: Option<u64> as DIGITS,
        /// Address such as `127.0.0.1:8080`. vagga listens on it and passes the socket as file descriptor 3. The
        /// socket is on the host's network, even with `isolate-network`.
        pass_tcp_socket: Option<String>,
        /// Usage text in docopt format that defines the command's options and arguments. Not available for
        /// services.
        options: Option<String>,
    }
}
