//! The options that `vagga COMMAND --on APP` passes to `verwalter app COMMAND`.
//!
//! The values stay strings, because verwalter interprets them and reports their errors.

use std::path::PathBuf;

use crate::cli::options::fields::{ArgumentWords, Field, flags, positionals};
use crate::cli::{
    CliOption, CliOptions, ParsedArgs, PositionalArg, ShellCompletionKind, ToArgs, flag, option, options,
    positional,
};
use crate::container::overrides::OverrideOptions;

pub const APPLICATIONS: ShellCompletionKind =
    ShellCompletionKind::OutputOf("verwalter --complete applications");
pub const APP: PositionalArg = positional("APP")
    .help("Name of the application")
    .complete(APPLICATIONS);
pub const SERVICE_NAMES: ShellCompletionKind = ShellCompletionKind::Dynamic("service");
pub const SERVICES: PositionalArg = positional("services")
    .help("Services (default: all)")
    .complete(SERVICE_NAMES);
pub const DEPLOYED_SERVICE: PositionalArg = positional("service")
    .help("Service of the running release")
    .complete(SERVICE_NAMES);

pub const JSON: CliOption = flag(&["--json"]).help("Print JSON instead of a table");
pub const PLAN_JSON: CliOption = JSON.help("With --dry-run, print the plan as JSON");
pub const DRY_RUN: CliOption = flag(&["--dry-run"]).help("Print the plan without changing the application");
pub const VERBOSE: CliOption = flag(&["-v", "--verbose"]).help("Show every step and the complete plan");
pub const WAIT: CliOption = option(&["--wait"], "DURATION")
    .once()
    .help("How long to wait for the rollout (default: 15m)");
pub const DETACH_VOLUME: CliOption = option(&["--detach-volume"], "NAME")
    .help("Confirm that the release detaches this volume, whose data stays on disk; may be repeated");
pub const DOWNGRADE: CliOption = flag(&["--downgrade-data-stores"]);
pub const RESTORE_SECRETS: CliOption =
    flag(&["--restore-secrets"]).help("Also restore the earlier values of secrets that have been replaced");
pub const AT: CliOption = option(&["--at"], "TIME")
    .once()
    .help("Use PostgreSQL's data as of this time, such as 10m or '2026-12-24 18:00:00'");
/// Marks the options of `vagga restore` that do not apply to the development volumes.
pub const NEEDS_ON: &str = "needs --on";

/// Declares an option whose value is the path of a file.
pub const fn file_option(names: &'static [&'static str]) -> CliOption {
    option(names, "FILE").complete(ShellCompletionKind::Files)
}

options! {
    #![to_args]

    /// The nodes of a cluster, and the files with which a command logs in.
    #[derive(Default)]
    pub struct ClusterAccess {
        destinations: Vec<String> = option(&["--to"], "ADDRESS").help(
            "Any node, as ssh://HOST[:PORT], or as HOST[:PORT] for its unencrypted port 8380. Repeat the option to add \
             fallback nodes",
        ),
        /// Private OpenSSH ed25519 key without a passphrase: a deploy key of the application, or an owner's key
        key: Option<PathBuf> = file_option(&["--key"]),
        /// Accept only the SSH host keys in this file, such as cluster/known_hosts
        known_hosts: Option<PathBuf> = file_option(&["--known-hosts"]),
    }

    pub struct ConnectOptions {
        access: ClusterAccess,
        /// Turn off SSH's compression, for uploads that are already compressed
        no_compression: bool = flag(&["--no-compression"]),
    }

    pub struct ListOptions {
        json: bool = JSON,
    }

    pub struct TopOptions {
        json: bool = JSON,
        /// Print once, even on a terminal
        no_stream: bool = flag(&["--no-stream"]),
        /// List the failing, slowest and busiest pages since this time, such as 2h, 30d or 2026-12-24
        since: Option<String> = option(&["--since"], "TIME").once(),
        services: Vec<String> = SERVICES,
    }

    /// The options that also apply to the logs of development services.
    pub struct LogLineOptions {
        /// Keep printing new output
        follow: bool = flag(&["-f", "--follow"]),
        /// Show only the last NUMBER lines of each service, or `all`
        tail: Option<String> = option(&["-n", "--tail"], "NUMBER").once(),
        /// Show the lines since this time, such as 10m, 2h, 2026-12-24 or 2026-12-24T18:00:00Z
        since: Option<String> = option(&["--since"], "TIME").once(),
        /// Show the lines up to this time, in the same forms as --since
        until: Option<String> = option(&["--until"], "TIME").once(),
        /// Show the time of each line, in UTC
        timestamps: bool = flag(&["-t", "--timestamps"]),
        /// Omit the prefix of each line
        no_prefix: bool = flag(&["--no-log-prefix"]),
    }

    pub struct LogsOptions {
        lines: LogLineOptions,
        /// Services, jobs or commands (default: all), or @requests for the HTTPS requests and their status codes
        names: Vec<String> = positional("name").complete(SERVICE_NAMES),
    }

    pub struct RunOptions {
        overrides: OverrideOptions,
        /// Name of a command of the release
        command: String = positional("COMMAND"),
        /// Arguments for the command, which are passed on unchanged
        arguments: Vec<String> = positional("ARG").command_line(),
    }

    pub struct ExecOptions {
        overrides: OverrideOptions,
        /// Name of the service, or SERVICE.N for one instance
        service: String = positional("SERVICE"),
        /// Program to run
        program: String = positional("PROGRAM"),
        /// Arguments for the program
        arguments: Vec<String> = positional("ARG").command_line(),
    }

    pub struct PortForwardOptions {
        service: String = DEPLOYED_SERVICE,
        /// The service's TCP port, or LOCAL:PORT for another local port
        ports: String = positional("port"),
    }

    pub struct RollbackOptions {
        wait: Option<String> = WAIT,
        detached_volumes: Vec<String> = DETACH_VOLUME,
        /// Confirm that the rollback returns to this detached volume and its old data; may be repeated
        attached_volumes: Vec<String> = option(&["--attach-volume"], "NAME"),
        /// Also restore the older images of databases and other data stores
        downgrades_data_stores: bool = DOWNGRADE,
        restores_secrets: bool = RESTORE_SECRETS,
        dry_run: bool = DRY_RUN,
        json: bool = PLAN_JSON,
        verbose: bool = VERBOSE,
        /// Release to restore (default: the previous one)
        version: Option<String> = positional("version"),
    }

    pub struct CancelOptions {
        wait: Option<String> = WAIT,
        /// Job or scheduled command to stop
        job: Option<String> = positional("job"),
    }

    pub struct RestartOptions {
        wait: Option<String> = WAIT,
        /// Service to restart (default: all)
        service: Option<String> = positional("service").complete(SERVICE_NAMES),
    }

    pub struct StopOrStartOptions {
        wait: Option<String> = WAIT,
        services: Vec<String> = SERVICES,
    }

    pub struct BackupOptions {
        /// Also read all stored backups to find damage, and prune them
        check: bool = flag(&["--check"]),
    }

    #[derive(Default)]
    pub struct BackupsOptions {
        json: bool = JSON,
        /// Write this file of a backup to standard output, or this directory as a tar archive
        download: Option<String> = option(&["--download"], "VOLUME/PATH").once(),
        /// With --download, the backup to read (default: the latest)
        id: Option<String> = positional("id"),
    }

    pub struct PointInTimeOptions {
        at: Option<String> = AT,
        /// With --at, `keep` the volumes without PostgreSQL, or take their previous `backup`
        other_volumes: Option<String> = option(&["--other-volumes"], "CHOICE").once(),
    }

    /// `vagga restore --from` also asks for the backup from which a time is reached.
    pub struct BackupQueryOptions {
        listing: BackupsOptions,
        time: PointInTimeOptions,
    }

    pub struct RestoreOptions {
        /// Use a backup of this application
        from: Option<String> = option(&["--from"], "APP").once(),
        time: PointInTimeOptions,
        /// Replace only this volume; may be repeated
        volumes: Vec<String> = option(&["--volume"], "NAME").tags(&[NEEDS_ON]),
        /// Return to the data from before the last restore
        undo: bool = flag(&["--undo"]).tags(&[NEEDS_ON]),
        /// Return to the data's release without asking (the default with --yes)
        with_release: bool = flag(&["--with-release"]).tags(&[NEEDS_ON]),
        /// Keep the running release, even if the data belongs to another one
        data_only: bool = flag(&["--data-only"]).tags(&[NEEDS_ON]),
        restores_secrets: bool = RESTORE_SECRETS.tags(&[NEEDS_ON]),
        /// Replace the data without asking
        yes: bool = flag(&["-y", "--yes"]),
        /// Let the volumes that the backup lacks start empty
        allows_empty_volumes: bool = flag(&["--allow-empty-volumes"]).tags(&[NEEDS_ON]),
        /// With --from, accept that the application can repeat the other one's payments and mail
        unsealed: bool = flag(&["--unsealed"]).tags(&[NEEDS_ON]),
        /// Backup to restore, or restore to undo (default: the latest)
        id: Option<String> = positional("id"),
    }

    pub struct SetAsideOptions {
        /// Delete the files instead of writing a tar archive
        delete: bool = flag(&["--delete"]),
        /// Name of the files, as ps prints it
        id: String = positional("id"),
    }

    pub struct DumpOptions {
        at: Option<String> = AT,
        /// Backup to download
        id: String = positional("ID"),
    }

    pub struct DescribeOptions {
        /// Also ask every node about the files that the instances have outside volumes
        files: bool = flag(&["--files"]),
    }

    pub struct EncryptOptions {
        /// Read a JSON object of names and exact values, and print it with encrypted values
        json: bool = JSON,
    }

    pub struct PreloadOptions {
        /// Digest of the image
        digest: String = positional("DIGEST"),
        /// Directory with its files
        dir: PathBuf = positional("DIR"),
    }
}

/// The command line of a subcommand of `verwalter app` whose own options are `T`.
#[derive(Debug, Clone)]
pub struct ApplicationCommand<T> {
    pub access: ClusterAccess,
    pub application: String,
    pub options: T,
}

impl<T: CliOptions> ApplicationCommand<T> {
    const FIELDS: &[Field] = &[
        Field::group::<ClusterAccess>(),
        APP.field::<String>(""),
        Field::group::<T>(),
    ];
    // The length of an array cannot depend on `T`, so these arrays have unused elements.
    const PADDED_FLAGS: &[CliOption; 16] = &flags(Self::FIELDS);
    const PADDED_POSITIONALS: &[PositionalArg; 4] = &positionals(Self::FIELDS);
}

impl<T: CliOptions> CliOptions for ApplicationCommand<T> {
    const FLAGS: &[CliOption] = Self::PADDED_FLAGS
        .split_at(ClusterAccess::FLAGS.len() + T::FLAGS.len())
        .0;
    const POSITIONALS: &[PositionalArg] = Self::PADDED_POSITIONALS.split_at(1 + T::POSITIONALS.len()).0;

    fn read(parsed: &mut ParsedArgs) -> Result<Self, String> {
        Ok(ApplicationCommand {
            access: ClusterAccess::read(parsed)?,
            application: parsed.take_positional().unwrap_or_default(),
            options: T::read(parsed)?,
        })
    }
}

impl<T: ToArgs> ToArgs for ApplicationCommand<T> {
    fn write(&self, words: &mut ArgumentWords) {
        self.access.write(words);
        words.positionals.push(self.application.clone());
        self.options.write(words);
    }
}
