//! Decides whether a restore or a recovery also returns to the release that has written the data.

use std::io::IsTerminal;

use common::cli::output::{print_line, print_stderr};
use verwalter_model::application::data::{DataRelease, ReleaseChoice};
use verwalter_model::distribution::application_report::ApplicationReport;

use super::target::ApplicationClusterView;

pub const PASSWORD_HINT: &str = "A restored database has its earlier passwords; if you have changed one since, change it in the database again";

/// The options of the command that decide about the release.
#[derive(Clone, Copy)]
pub struct ReleaseOptions {
    pub with_release: bool,
    pub is_confirmed: bool,
}

/// Returns the release that `version` repeats under a new name, in a restart or a rollback.
fn original(overview: &ApplicationReport, version: &str) -> String {
    overview
        .releases
        .iter()
        .fold(version.to_owned(), |version, release| {
            match release.rollback_of.as_ref().or(release.restart_of.as_ref()) {
                Some(earlier) if release.version == version => earlier.clone(),
                _ => version,
            }
        })
}

/// Returns the release that is running or being rolled out.
fn current_release(overview: &ApplicationReport) -> Option<&String> {
    let version = overview.rollout.as_ref().map(|rollout| &rollout.to);
    version.filter(|version| !version.is_empty())
}

fn differs(overview: &ApplicationReport, current: &str, wanted: &DataRelease) -> bool {
    let is_same = |first: &str, second: &str| original(overview, first) == original(overview, second);
    let mut stores = overview.status.data.iter().flat_map(|data| &data.data_stores);
    !is_same(current, &wanted.version)
        || stores.any(|(name, version)| {
            let other = wanted.data_stores.get(name);
            other.is_some_and(|other| !is_same(version, other))
        })
}

/// Announces what happens to the code, and asks on a terminal. `wanted` is the release of the new data.
pub fn choose(
    view: &ApplicationClusterView,
    wanted: &DataRelease,
    options: ReleaseOptions,
) -> Result<ReleaseChoice, String> {
    let (overview, version) = (&view.overview, &wanted.version);
    let mut choice = ReleaseChoice {
        with_release: false,
        seen_release: current_release(overview).cloned(),
    };
    let current = match current_release(overview).filter(|_| !version.is_empty()) {
        None if options.with_release => {
            return Err("the cluster does not have the release of that data; omit --with-release".into())
        }
        Some(current) if differs(overview, current, wanted) => current,
        // A release that is still running its jobs would continue after the restore, unless it is replaced.
        Some(current) if options.with_release && overview.status.preparing.is_some() => current,
        _ => return Ok(choice),
    };
    let mismatch = format!("the data belongs to release {version}, but {current} is running");
    choice.with_release = options.with_release
        || !options.is_confirmed && std::io::stdin().is_terminal() && ask(&mismatch, version)?;
    if choice.with_release {
        print_line(&format!("Release {version} replaces {current}. No job runs."));
        common::report!("note: the secrets of {version} return too, until the next deployment. {PASSWORD_HINT} when you deploy");
    } else {
        common::report!(
            "warning: {mismatch}, which may fail on that data or migrate it again; to return to {version} as well, \
             pass --with-release"
        );
        common::report!("note: the current secrets stay. {PASSWORD_HINT}");
    }
    Ok(choice)
}

fn ask(mismatch: &str, version: &str) -> Result<bool, String> {
    print_stderr(&format!(
        "Note: {mismatch}.\nAlso return to release {version}? [Y/n] "
    ));
    let mut answer = String::new();
    match (
        std::io::stdin().read_line(&mut answer),
        &*answer.trim().to_lowercase(),
    ) {
        (Ok(1..), "" | "y" | "yes") => Ok(true),
        (Ok(_), "n" | "no") => Ok(false),
        _ => Err("nothing was changed; answer y or n".into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// v3 is a rollback to v1 that has kept the database of v2, and v4 is a restart of v3.
    fn view() -> ApplicationClusterView {
        let report = json!({
            "releases": [
                {"version": "v4", "restart_of": "v3"}, {"version": "v3", "rollback_of": "v1"},
                {"version": "v2"}, {"version": "v1"},
            ],
            "rollout": {"from": "v4", "to": "v4"},
            "status": {"data": {"data_stores": {"db": "v2"}}},
        });
        let mut view = ApplicationClusterView::default();
        view.add(from_value(report).unwrap(), "alpha".into());
        view
    }

    fn with_release(
        view: &ApplicationClusterView,
        version: &str,
        db: &str,
        is_asked: bool,
    ) -> Result<bool, String> {
        let wanted = from_value(json!({"version": version, "data_stores": {"db": db}})).unwrap();
        let options = ReleaseOptions {
            with_release: is_asked,
            is_confirmed: true,
        };
        choose(view, &wanted, options).map(|choice| choice.with_release)
    }

    #[test]
    fn the_release_is_replaced_only_on_request_and_if_its_code_or_database_differs() {
        let view = view();
        for (version, db, differs) in [("v3", "v2", false), ("v1", "v1", true), ("v2", "v2", true)] {
            assert_eq!(with_release(&view, version, db, true), Ok(differs));
            assert_eq!(with_release(&view, version, db, false), Ok(false));
        }
        assert!(with_release(&view, "", "", true).is_err());
    }
}
