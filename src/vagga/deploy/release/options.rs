//! The options of `vagga deploy --on APP`.

use common::application::command_line::{DETACH_VOLUME, DRY_RUN, PLAN_JSON, SERVICES, VERBOSE};
use common::application::deploy_arguments::{DeployArguments, ReleaseStepOptions, UploadOptions};
use common::cli::{CliOption, flag, option, options};
use vagga_base::options::{ENV, split_variable};

pub const PULL: CliOption = flag(&["--pull"])
    .help("Update registry images, including those in FROM, to the current images of their tags");

options! {
    pub struct DeployOptions {
        dry_run: bool = DRY_RUN,
        verbose: bool = VERBOSE,
        pull: bool = PULL,
        /// Set a variable for this release only, as under `environ` in the deploy file; may be repeated
        environ: Vec<(String, Option<String>)> = ENV => split_variable,
        upload: UploadOptions,
        detached_volumes: Vec<String> = DETACH_VOLUME,
        /// Confirm the plan and ask nothing; an open decision still stops the deployment
        yes: bool = flag(&["--yes"]),
        /// Accept what a stopped deployment has named, this time only; may be repeated
        accepted: Vec<String> = option(&["--accept"], "ENTRY"),
        steps: ReleaseStepOptions,
        /// Replace the instances even if nothing has changed, and discard their files outside volumes
        force_recreate: bool = flag(&["--force-recreate"]),
        json: bool = PLAN_JSON,
        /// The services for --pull and --force-recreate (default: all)
        services: Vec<String> = SERVICES,
    }
}

impl DeployOptions {
    /// Returns the options for `verwalter deploy`. `detached_volumes` includes those that the user has confirmed
    /// since.
    pub(super) fn upload_arguments(
        &self,
        application: &str,
        detached_volumes: Vec<String>,
    ) -> DeployArguments {
        DeployArguments {
            application: Some(application.into()),
            upload: self.upload.clone(),
            steps: self.steps.clone(),
            detached_volumes,
            json: self.json,
            dry_run: self.dry_run,
            verbose: self.verbose,
            ..DeployArguments::default()
        }
    }
}
