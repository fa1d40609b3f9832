//! vagga's global options, which precede the command name on the command line.

use common::cli::options::fields::{OrderedOption, VariantParser};
use common::cli::{CliOption, CliOptions, ParsedArgs, flag, option, options};

/// The tag of the options that `--on` refuses.
pub const LOCAL_ONLY: &str = "local only";
/// The tag of the options that `run --on` refuses.
pub const LOCAL_RUN_ONLY: &str = "local run only";

pub const FILE: CliOption = option(&["-f", "--file"], "FILE").suggest_first(0);
pub const PROJECT_DIRECTORY: CliOption = option(&["--project-directory"], "DIR").suggest_first(0);
pub const ON: CliOption = option(&["--on"], "APP")
    .help("Act on this deployed application instead of your workstation; may also follow a built-in command")
    .once()
    .suggest_first(0);
pub const ENV: CliOption = option(&["-E", "--env", "--environ"], "NAME=VALUE");

/// Limits the work that vagga may do to bring a container up to date. The last option on the command line
/// wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ContainerRebuildPolicy {
    /// Build or download any missing image.
    #[default]
    Normal,
    /// `--no-image-download`: never download images from `image-cache-url`.
    NoImageDownload,
    /// `--no-build`: compute the version hash, and exit with code 29 if the image is missing.
    NoBuild,
    /// `--no-version-check`: use the image that the symlink `.vagga/NAME` points to, without computing the
    /// version hash or building.
    NoVersionCheck,
}

impl OrderedOption for ContainerRebuildPolicy {
    const FLAGS: &[CliOption] = &[
        flag(&["--no-image-download"])
            .tags(&[LOCAL_RUN_ONLY])
            .help("Build images locally instead of downloading them from image-cache-url"),
        flag(&["--no-build"])
            .tags(&[LOCAL_RUN_ONLY])
            .help("Do not build; exit with code 29 if a container is outdated or missing"),
        flag(&["--no-version-check"])
            .tags(&[LOCAL_RUN_ONLY])
            .help("Use the latest build of each container even if it is outdated; implies --no-build"),
    ];
    const VARIANTS: &[VariantParser<Self>] = &[
        |_| Ok(Self::NoImageDownload),
        |_| Ok(Self::NoBuild),
        |_| Ok(Self::NoVersionCheck),
    ];
}

impl CliOptions for ContainerRebuildPolicy {
    const FLAGS: &[CliOption] = <Self as OrderedOption>::FLAGS;

    fn read(parsed: &mut ParsedArgs) -> Result<Self, String> {
        Option::<Self>::read(parsed).map(Option::unwrap_or_default)
    }
}

/// The name under which a built-in command was called. It is known only after the project's commands were read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BuiltinName {
    #[default]
    WithUnderscore,
    /// A service wins over a container of the same name, as in Compose.
    Plain,
}

impl CliOptions for BuiltinName {
    fn read(_: &mut ParsedArgs) -> Result<Self, String> {
        Ok(BuiltinName::default())
    }
}

options! {
    /// The paths are relative to the current directory.
    #[derive(Default, PartialEq, Eq)]
    pub struct VaggaGlobalOptions {
        application: Option<String> = ON,
        /// Use this Compose file instead of compose.yaml; may be repeated
        compose_files: Vec<String> = FILE => |text| Ok::<_, String>(short_option_value(text).into()),
        /// Set an environment variable for the command; NAME without a value cancels -e NAME and VAGGAENV_NAME
        environ: Vec<(String, Option<String>)> = ENV => split_variable,
        /// Pass an environment variable from your shell to the command
        use_env: Vec<String> = option(&["-e", "--use-env"], "VAR").tags(&[LOCAL_ONLY]),
        /// Allow a project directory that belongs to another user
        ignore_owner_check: bool = flag(&["--ignore-owner-check"]),
        build_mode: ContainerRebuildPolicy,
        /// Run the command without network access, except for loopback
        isolate_network: bool = flag(&["--no-net", "--no-network", "--isolate-network"]).tags(&[LOCAL_ONLY]),
        /// Run only the named commands, not their prerequisites
        no_prerequisites: bool = flag(&["--no-prerequisites"]).suggest_first(0),
        /// Build the containers that the commands need, without running the commands
        containers_only: bool = flag(&["--containers-only"]).suggest_first(0).tags(&[LOCAL_ONLY]),
        /// Show the full output of build steps, even if they succeed
        verbose: bool = flag(&["-v", "--verbose"]).suggest_first(0),
        /// Run several commands in sequence, without arguments
        run_multi: Vec<String> = option(&["-m", "--run-multi"], "CMD").many().suggest_first(0)
            .tags(&[LOCAL_ONLY]),
        /// Read the variables of the Compose file from this project file instead of .env; may be repeated
        env_files: Vec<String> = option(&["--env-file"], "FILE").suggest_first(0).tags(&[LOCAL_ONLY]),
        /// Use the separate services and volumes of this Compose project name
        project_name: Option<String> = option(&["-p", "--project-name"], "NAME").suggest_first(0),
        /// Look for the Compose file, its relative paths and .env in this directory
        project_dir: Option<String> = PROJECT_DIRECTORY,
        /// Enable the services of this Compose profile; may be repeated
        profiles: Vec<String> = option(&["--profile"], "NAME").suggest_first(0),
        /// Decide whether this project gets the volumes without a project name: `use` or `ignore`
        old_volumes: Option<String> = option(&["--old-volumes"], "CHOICE").suggest_first(0),
        builtin_name: BuiltinName,
    }
}

impl VaggaGlobalOptions {
    pub fn has_plain_name(&self) -> bool {
        self.builtin_name == BuiltinName::Plain
    }
}

/// Reads `NAME=VALUE` or `NAME`.
pub fn split_variable(text: &str) -> Result<(String, Option<String>), String> {
    Ok(match text.split_once('=') {
        Some((name, value)) => (name.into(), Some(value.into())),
        None => (text.into(), None),
    })
}

/// Removes the equals sign that Compose allows after a short option, as in `-t=0`.
pub fn short_option_value(text: &str) -> &str {
    text.strip_prefix('=').unwrap_or(text)
}
