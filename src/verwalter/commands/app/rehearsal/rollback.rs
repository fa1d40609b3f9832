//! Tries production's release on the data that the branch has migrated, and then returns the copy to the branch.

use std::time::Duration;

use common::cli::output::print_line;
use common::daemon::page_request::describe_status;
use verwalter_model::ssh::rehearsal::{RehearsalEvent, RehearsalReport};

use super::RehearsalSession;
use crate::deploy::DeployOptions;
use crate::deploy::redeploy::RedeployAction;

/// Production's release has started in the copy before, and has nothing to migrate.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Prints one line. Fails only if the copy does not run `branch` in the end.
pub fn rehearse(
    session: &mut RehearsalSession,
    options: &DeployOptions,
    production: &str,
    branch: &str,
) -> Result<(), String> {
    print_line("trying a rollback on the migrated data");
    let line = match roll_back(options, production, START_TIMEOUT) {
        Ok(None) => match session.exchange(&true.into()) {
            Ok(RehearsalEvent::Finished(report)) => describe(&report),
            _ => "a rollback is untested, because its pages were not checked".into(),
        },
        Ok(Some(reason)) => format!("a rollback would fail: {reason}"),
        Err(reason) => format!("a rollback is untested: {reason}"),
    };
    print_line(&line);
    print_line("returning to the branch");
    match roll_back(options, branch, options.wait) {
        Ok(None) => Ok(()),
        Ok(Some(reason)) | Err(reason) => Err(format!(
            "{} has not returned to {branch} after its trial of a rollback: {reason}; deploy again",
            options.application
        )),
    }
}

/// Returns the reason if `version` does not run within `wait`. An error means that the result is unknown.
fn roll_back(options: &DeployOptions, version: &str, wait: Duration) -> Result<Option<String>, String> {
    let quiet = DeployOptions {
        application: options.application.clone(),
        connection: options.connection.clone(),
        key: options.key.clone(),
        wait,
        is_quiet: true,
        restores_secrets: true,
        ..DeployOptions::default()
    };
    let (result, record) = quiet.run_recorded(Some(RedeployAction::Rollback(Some(version.into()))));
    match result {
        Ok(()) => Ok(None),
        Err(failure) if record.verdict.is_none() => Err(failure.to_string()),
        Err(_) => Ok(record.cause.or(Some("its services do not become ready".into()))),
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
