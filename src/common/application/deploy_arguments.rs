//! The command line of `verwalter deploy`, with which vagga uploads a release or an image.

use std::path::PathBuf;

use super::command_line::{ClusterAccess, DETACH_VOLUME, DOWNGRADE, DRY_RUN, JSON, WAIT, file_option};
use crate::cli::{CliOption, ShellCompletionKind, flag, option, options, positional};

/// The tags of the options that need `--release`, that need `--configuration`, and that exclude `--configuration`.
pub const RELEASE_ONLY: &str = "--release";
pub const CONFIGURATION_ONLY: &str = "--configuration";
pub const IMAGES_ONLY: &str = "images";

pub const APPLICATION: CliOption = option(&["--application"], "NAME").once();
pub const SET: CliOption = option(&["--set"], "NAME=VALUE");
pub const VERSION: CliOption = option(&["--version"], "NAME")
    .once()
    .help("Version name, starting with v and a digit (default: v followed by a timestamp)");
pub const SIGN_KEY: CliOption = file_option(&["--sign-key"])
    .once()
    .help("Sign the image with this key, for sandboxes that set image-keys");
pub const ROLLOUT_WAIT: CliOption =
    WAIT.help("How long to wait for the rollout (default: 15m); 0 waits only until the image is replicated");
pub const RATE: CliOption = option(&["--rate"], "SIZE")
    .once()
    .help("Limit the upload to this many bytes per second, such as 2M");
pub const SKIP_JOBS: CliOption = flag(&["--skip-jobs"]);
pub const NO_BACKUP: CliOption = flag(&["--no-backup"]);
pub const KEEP_DATA: CliOption = flag(&["--keep-data"]);

options! {
    #![to_args]

    #[derive(Default)]
    pub struct DeployArguments {
        /// Application that the image belongs to, which is also the name of its sandbox
        application: Option<String> = APPLICATION.tags(&[IMAGES_ONLY]),
        access: ClusterAccess,
        /// Version name, starting with v and a digit (default: v and the current time, as in v20261224.103105.042)
        version: Option<String> = VERSION.tags(&[IMAGES_ONLY]),
        /// Set a variable of this version for the scheduler; `image` is set automatically. NAME/NAME sets a nested
        /// variable
        variables: Vec<String> = SET.tags(&[IMAGES_ONLY]),
        /// Sign the image with this key, for a sandbox that has image-keys
        sign_key: Option<PathBuf> = SIGN_KEY.tags(&[IMAGES_ONLY]),
        /// How long to wait for the rollout (default 15m). With 0, wait only until the image is replicated
        wait: Option<String> = WAIT,
        rate: Option<String> = RATE,
        /// Deploy the images and variables that this JSON file lists as one release, instead of PATH
        release: Option<PathBuf> = file_option(&["--release"]),
        /// With --release, confirm that the release detaches this volume; may be repeated
        detached_volumes: Vec<String> = DETACH_VOLUME.tags(&[RELEASE_ONLY]),
        /// With --release, roll out without running the jobs
        skips_jobs: bool = SKIP_JOBS.tags(&[RELEASE_ONLY]),
        /// With --release, deploy without a backup before the release
        skips_backup: bool = NO_BACKUP.tags(&[RELEASE_ONLY]),
        /// With --release, do not refill a copy from its parent's latest backup
        keeps_data: bool = KEEP_DATA,
        /// With --release, confirm that a data store moves to an older image
        downgrades_data_stores: bool = DOWNGRADE.tags(&[RELEASE_ONLY]),
        /// With --release and --dry-run, print the plan as JSON
        json: bool = JSON,
        /// Deploy configuration instead of an image. Each subdirectory of PATH replaces the directory of that name on
        /// all nodes
        is_configuration: bool = flag(&["--configuration"]),
        /// With --configuration, keep the existing deploy keys although PATH has no keys/ directory
        partial: bool = flag(&["--partial"]).tags(&[CONFIGURATION_ONLY]),
        /// With --configuration, deploy PATH even if that undoes a later change
        force: bool = flag(&["--force"]).tags(&[CONFIGURATION_ONLY]),
        /// With --configuration, stop and remove this application, whose sandbox file was deleted; may be repeated
        removed_applications: Vec<String> = option(&["--remove"], "APPLICATION").tags(&[CONFIGURATION_ONLY]),
        /// With --configuration, restore the revoked key in keys/NAME.yaml; may be repeated
        added_keys: Vec<String> = option(&["--add-key"], "NAME").tags(&[CONFIGURATION_ONLY]),
        /// Print what would change without changing anything
        dry_run: bool = DRY_RUN,
        /// With --release, show every step and the complete plan
        verbose: bool = flag(&["--verbose"]),
        /// Image directory, or squashfs or erofs file. With --configuration, the configuration directory
        path: Option<PathBuf> = positional("PATH").complete(ShellCompletionKind::Files),
    }
}
