//! Tries production's release on the data that the branch has migrated, and then returns the copy to the branch.

use std::time::Duration;

use common::cli::output::print_line;
use common::cli::phases;
use common::daemon::page_request::describe_status;
use verwalter_model::ssh::rehearsal::{RehearsalEvent, RehearsalReport};

use super::RehearsalSession;
use crate::deploy::upload::ReleaseUploadError;
use crate::deploy::{DeployOptions, quiet_rollback};

/// Production's release has started in the copy before, and has nothing to migrate.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Prints one line. Fails only if the copy does not run `branch` in the end.
pub fn rehearse(
    session: &mut RehearsalSession,
    options: &DeployOptions,
    production: &str,
    branch: &str,
) -> Result<(), String> {
    phases::begin("trying a rollback on the migrated data");
    let line = match quiet_rollback::run(options, production, START_TIMEOUT) {
        Ok(None) => match session.exchange(&true.into()) {
            Ok(RehearsalEvent::Finished(report)) => describe(&report),
            _ => "a rollback is untested, because its pages were not checked".into(),
        },
        Ok(Some(reason)) => format!("a rollback would fail: {reason}"),
        Err(error) => format!("a rollback is untested: {}", error.into_reason()),
    };
    phases::begin("returning to the branch");
    let result = quiet_rollback::run(options, branch, options.wait);
    phases::abandon();
    print_line(&line);
    match result.map_err(ReleaseUploadError::into_reason) {
        Ok(None) => Ok(()),
        Ok(Some(reason)) | Err(reason) => Err(format!(
            "{} has not returned to {branch} after its trial of a rollback: {reason}; deploy again",
            options.application
        )),
    }
}

fn describe(report: &RehearsalReport) -> String {
    let count = report.compared_count;
    match report.changes.first() {
        None => format!(
            "a rollback would work: production's release serves {count} of {count} paths on the migrated data"
        ),
        Some(page) => format!(
            "a rollback would break {} of {count} paths: with production's release on the migrated data, {}",
            report.changes.len(),
            describe_status(&format_args!("https://{}", page.url), page.status)
        ),
    }
}
