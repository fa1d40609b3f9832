//! The command line of `verwalter deploy`, with which vagga uploads a release or an image.

use std::path::PathBuf;

use super::command_line::{ClusterAccess, DETACH_VOLUME, DOWNGRADE, DRY_RUN, PLAN_JSON, WAIT, file_option};
use crate::cli::{CliOption, ShellCompletionKind, flag, option, options, positional};

/// The tags of the options that need `--release`, that need `--configuration`, and that exclude `--configuration`.
pub const RELEASE_ONLY: &str = "--release";
pub const CONFIGURATION_ONLY: &str = "--configuration";
pub const IMAGES_ONLY: &str = "images";

pub const APPLICATION: CliOption = option(&["--application"], "NAME").once();
pub const SET: CliOption = option(&["--set"], "NAME=VALUE");

options! {
    #![to_args]

    #[derive(Default)]
    pub struct UploadOptions {
        /// Version name, starting with v and a digit (default: v and the current time, as in v20261224.103105.042)
        version: Option<String> = option(&["--version"], "NAME").once().tags(&[IMAGES_ONLY]),
        /// How long to wait for the rollout (default: 15m); 0 waits only until the image is replicated
        wait: Option<String> = WAIT,
        /// Sign the image with this key, for sandboxes that set image-keys
        sign_key: Option<PathBuf> = file_option(&["--sign-key"]).once().tags(&[IMAGES_ONLY]),
        /// Limit the upload to this many bytes per second, such as 2M
        rate: Option<String> = option(&["--rate"], "SIZE").once(),
    }

    /// The steps and checks that the release of an application omits.
    #[derive(Default)]
    pub struct ReleaseStepOptions {
        /// Roll out without running the jobs, such as migrations
        skips_jobs: bool = flag(&["--skip-jobs"]).tags(&[RELEASE_ONLY]),
        /// Do not refill a copy from its parent's latest backup
        keeps_data: bool = flag(&["--keep-data"]),
        /// Deploy without a backup before the release
        skips_backup: bool = flag(&["--no-backup"]).tags(&[RELEASE_ONLY]),
        /// Confirm that a database or another data store moves to an older image
        downgrades_data_stores: bool = DOWNGRADE.tags(&[RELEASE_ONLY]),
    }

    #[derive(Default)]
    pub struct DeployArguments {
        /// Application that the image belongs to, which is also the name of its sandbox
        application: Option<String> = APPLICATION.tags(&[IMAGES_ONLY]),
        access: ClusterAccess,
        upload: UploadOptions,
        /// Set a variable of this version for the scheduler; `image` is set automatically. NAME/NAME sets a nested
        /// variable
        variables: Vec<String> = SET.tags(&[IMAGES_ONLY]),
        /// Deploy the images and variables that this JSON file lists as one release, instead of PATH. The options
        /// from --detach-volume to --json need it
        release: Option<PathBuf> = file_option(&["--release"]),
        detached_volumes: Vec<String> = DETACH_VOLUME.tags(&[RELEASE_ONLY]),
        steps: ReleaseStepOptions,
        json: bool = PLAN_JSON,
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
