//! Decides whether a restore or a recovery also returns to the release that has written the data.

use std::io::IsTerminal;

use common::cli::output::print_line;
use verwalter_model::application::data::{DataRelease, ReleaseChoice};
use verwalter_model::distribution::application_report::ApplicationReport;
use verwalter_model::distribution::version::protects_replaced_secrets;
use verwalter_model::failure::CommandFailure;

use super::target::ApplicationClusterView;

#[derive(Clone, Copy, PartialEq)]
pub enum ReleasePolicy {
    /// Returns to the release of the data, unless the user declines on a terminal.
    Ask,
    /// Like `Ask`, without the question.
    Confirmed,
    /// Like `Confirmed`, but fails if the data has no release to return to.
    Required,
    DataOnly,
}

impl ReleasePolicy {
    /// The arguments are the options `--with-release`, `--data-only` and `--yes`.
    pub fn from_options(
        with_release: bool,
        is_data_only: bool,
        is_confirmed: bool,
    ) -> Result<Self, CommandFailure> {
        match (with_release, is_data_only) {
            (true, true) => Err(CommandFailure::usage(
                "--with-release cannot be combined with --data-only",
            )),
            (true, false) => Ok(Self::Required),
            (false, true) => Ok(Self::DataOnly),
            (false, false) if is_confirmed || !std::io::stdin().is_terminal() => Ok(Self::Confirmed),
            (false, false) => Ok(Self::Ask),
        }
    }

    /// The volumes that an incomplete restore keeps belong to the running release.
    pub fn for_volumes(self, is_complete: bool) -> Self {
        if is_complete || self == Self::Required {
            self
        } else {
            Self::DataOnly
        }
    }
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
    policy: ReleasePolicy,
) -> Result<ReleaseChoice, String> {
    if policy != ReleasePolicy::DataOnly {
        wanted
            .require_known_schema("name another backup, or pass --data-only to keep the current release")?;
    }
    let (overview, version) = (&view.overview, &wanted.version);
    let mut choice = ReleaseChoice {
        seen_release: current_release(overview).cloned(),
        ..ReleaseChoice::default()
    };
    let current =
        match current_release(overview).filter(|_| !version.is_empty()) {
            None if policy == ReleasePolicy::Required => return Err(
                "the cluster does not have the release of that data; replace --with-release with --data-only"
                    .into(),
            ),
            Some(current) if differs(overview, current, wanted) => current,
            // A release that is still running its jobs would continue after the restore, unless it is replaced.
            Some(_) => match &overview.status.preparing {
                Some(incoming) => incoming,
                None => return Ok(choice),
            },
            None => return Ok(choice),
        };
    choice.with_release = match policy {
        ReleasePolicy::Ask => ask(version, current)?,
        ReleasePolicy::Confirmed | ReleasePolicy::Required => true,
        ReleasePolicy::DataOnly => false,
    };
    if choice.with_release {
        print_line(&format!("Release {version} replaces {current}. No job runs."));
        if view
            .reports
            .values()
            .any(|node| !protects_replaced_secrets(&node.verwalter_version))
        {
            common::report!(
                "warning: a node runs an older version, so the secrets of {version} may return too"
            );
        }
    } else {
        print_line(&format!(
            "Release {current} stays, although the data belongs to {version}."
        ));
    }
    Ok(choice)
}

fn ask(version: &str, current: &str) -> Result<bool, String> {
    let question = format!(
        "The data belongs to release {version}, not to {current}.\nAlso return to release {version}?"
    );
    crate::prompt::ask(&question, true)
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
        policy: ReleasePolicy,
    ) -> Result<bool, String> {
        let wanted = from_value(json!({"version": version, "data_stores": {"db": db}})).unwrap();
        choose(view, &wanted, policy).map(|choice| choice.with_release)
    }

    #[test]
    fn the_data_of_a_migration_is_restored_only_without_its_release() {
        let wanted = from_value(json!({"version": "v1", "is_migrating": true})).unwrap();
        let error = choose(&view(), &wanted, ReleasePolicy::Confirmed).unwrap_err();
        assert!(error.contains("--data-only"), "{error}");
        assert!(
            !choose(&view(), &wanted, ReleasePolicy::DataOnly)
                .unwrap()
                .with_release
        );
    }

    #[test]
    fn the_release_is_replaced_if_its_code_or_database_differs_unless_the_user_declines() {
        use ReleasePolicy::{Confirmed, DataOnly, Required};
        let mut view = view();
        for (version, db, differs) in [("v3", "v2", false), ("v1", "v1", true), ("v2", "v2", true)] {
            assert_eq!(with_release(&view, version, db, Confirmed), Ok(differs));
            assert_eq!(with_release(&view, version, db, Required), Ok(differs));
            assert_eq!(with_release(&view, version, db, DataOnly), Ok(false));
        }
        assert_eq!(with_release(&view, "", "", Confirmed), Ok(false));
        assert!(with_release(&view, "", "", Required).is_err());
        view.overview.status.preparing = Some("v5".into());
        assert_eq!(with_release(&view, "v3", "v2", Confirmed), Ok(true));
    }
}
