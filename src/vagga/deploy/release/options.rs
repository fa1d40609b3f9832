//! The options of `vagga deploy --on APP`.

use std::path::PathBuf;

use common::application::command_line::{DETACH_VOLUME, DOWNGRADE, DRY_RUN, PLAN_JSON, SERVICES, VERBOSE};
use common::application::deploy_arguments::{
    DeployArguments, KEEP_DATA, NO_BACKUP, RATE, ROLLOUT_WAIT, SIGN_KEY, SKIP_JOBS, VERSION,
};
use common::cli::{CliOption, flag, option, options};

pub const PULL: CliOption = flag(&["--pull"])
    .help("Update registry images, including those in FROM, to the current images of their tags");

options! {
    pub struct DeployOptions {
        dry_run: bool = DRY_RUN,
        verbose: bool = VERBOSE,
        pull: bool = PULL,
        /// Set a variable for this release only, as under `environ` in the deploy file; may be repeated
        environ: Vec<String> = option(&["-E", "--env", "--environ"], "NAME=VALUE"),
        version: Option<String> = VERSION,
        wait: Option<String> = ROLLOUT_WAIT,
        sign_key: Option<PathBuf> = SIGN_KEY,
        rate: Option<String> = RATE,
        detached_volumes: Vec<String> = DETACH_VOLUME,
        /// Confirm the plan and ask nothing; an open decision still stops the deployment
        yes: bool = flag(&["--yes"]),
        /// Accept what a stopped deployment has named, this time only; may be repeated
        accepted: Vec<String> = option(&["--accept"], "ENTRY"),
        /// Roll out without running the jobs, such as migrations
        skips_jobs: bool = SKIP_JOBS,
        /// Do not refill a copy from its parent's latest backup
        keeps_data: bool = KEEP_DATA,
        /// Deploy without a backup before the release
        skips_backup: bool = NO_BACKUP,
        /// Replace the instances even if nothing has changed, and discard their files outside volumes
        force_recreate: bool = flag(&["--force-recreate"]),
        /// Confirm that a database or another data store moves to an older image
        downgrades_data_stores: bool = DOWNGRADE,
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
            version: self.version.clone(),
            sign_key: self.sign_key.clone(),
            wait: self.wait.clone(),
            rate: self.rate.clone(),
            detached_volumes,
            skips_jobs: self.skips_jobs,
            skips_backup: self.skips_backup,
            keeps_data: self.keeps_data,
            downgrades_data_stores: self.downgrades_data_stores,
            json: self.json,
            dry_run: self.dry_run,
            verbose: self.verbose,
            ..DeployArguments::default()
        }
    }
}
