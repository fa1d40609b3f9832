//! Turns the evidence from a copy into the last lines of a deployment.

use std::collections::BTreeSet;

use common::cli::units;
use common::daemon::page_request::describe_status;
use sys::time::UnixTime;
use verwalter_model::ssh::rehearsal::{ChangedPage, RehearsalReport};

use crate::deploy::record::DeploymentRecord;

const MAX_LISTED_ITEMS: usize = 5;

/// A page that was refused a connection may work in production.
fn is_regression(page: &ChangedPage) -> bool {
    page.is_server_error() && page.refused.is_empty()
}

/// Returns the last line if the pages fail the deployment.
pub fn failure(report: &RehearsalReport, application: &str) -> Option<String> {
    // A release may remove pages, but if all of them are gone, nothing has been tested.
    let is_rejected = |page: &ChangedPage| !page.is_server_error();
    let are_all_rejected =
        report.changes.len() == report.compared_count && report.changes.iter().all(is_rejected);
    let count = report
        .changes
        .iter()
        .filter(|page| are_all_rejected || is_regression(page))
        .count();
    (count > 0).then(|| {
        format!(
            "the release breaks {count} of {} paths, and keeps running on {application}; see `vagga logs --on {application}`",
            report.compared_count
        )
    })
}

/// Returns the lines that precede the last one.
pub fn describe(
    report: &RehearsalReport,
    record: &DeploymentRecord,
    parent: &str,
    is_deployed: bool,
    now: UnixTime,
) -> Vec<String> {
    let mut lines = Vec::new();
    let jobs = record.job_durations.iter();
    let jobs = jobs.map(|(name, time)| {
        format!(
            "job {name} took {}",
            units::seconds(time.as_secs_f64().round().max(1.0) as u64)
        )
    });
    let data = match &report.backup {
        Some(backup) => {
            let age = units::seconds(now.duration_since(backup.time).as_secs());
            format!("the data is {age} old (backup {} of {parent})", backup.id)
        }
        None => format!("{parent} has no volumes to copy"),
    };
    lines.push(Vec::from_iter(jobs.chain([data])).join("; "));
    if is_deployed {
        lines.push(coverage(report, parent));
    }
    if let Some(domain) = &report.rejected_domain {
        lines.push(format!(
            "warning: the application rejects the host name {domain}; allow it under `environ` in the copy's own deploy file"
        ));
    }
    let explained = BTreeSet::from_iter(report.changes.iter().flat_map(|page| page.refused.clone()));
    if !report.refused.is_subset(&explained) {
        lines.push(format!(
            "the copy is sealed, and was refused a connection to {}",
            list(&(&report.refused - &explained))
        ));
    }
    let status = |page: &ChangedPage| describe_status(&format_args!("https://{}", page.url), page.status);
    let mut add = |is_selected: fn(&ChangedPage) -> bool, describe: &dyn Fn(&ChangedPage) -> String| {
        let pages = Vec::from_iter(report.changes.iter().filter(|page| is_selected(page)));
        lines.extend(pages.iter().take(MAX_LISTED_ITEMS).map(|page| describe(page)));
        if pages.len() > MAX_LISTED_ITEMS {
            lines.push(format!("  and {} more", pages.len() - MAX_LISTED_ITEMS));
        }
    };
    add(|page| !page.is_server_error(), &|page| {
        format!("note: in the copy, {}", status(page))
    });
    add(|page| page.is_server_error() && !is_regression(page), &|page| {
        let destinations = list(&page.refused);
        format!(
            "warning: in the copy, {}, perhaps only because it cannot connect to {destinations}",
            status(page)
        )
    });
    add(is_regression, &|page| {
        format!("error: in the copy, {}", status(page))
    });
    lines
}

fn coverage(report: &RehearsalReport, parent: &str) -> String {
    match (report.selected_count, report.compared_count) {
        (0, _) => format!("warning: no path was compared, because the request log of {parent} has no answered GET request"),
        (selected, 0) => {
            format!("warning: no path was compared, because none of {selected} worked in the copy before the release")
        }
        (selected, compared) => format!(
            "compared {compared} of {selected} recent GET paths of {parent}; POST requests and pages behind a login are \
             not covered"
        ),
    }
}

fn list(names: &BTreeSet<String>) -> String {
    let listed = Vec::from_iter(names.iter().take(MAX_LISTED_ITEMS).cloned()).join(", ");
    match names.len().saturating_sub(MAX_LISTED_ITEMS) {
        0 => listed,
        count => format!("{listed} and {count} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(changes: &[(u16, &[&str])]) -> RehearsalReport {
        let page = |(status, refused): &(u16, &[&str])| ChangedPage {
            url: "shop.test/cart".into(),
            status: *status,
            refused: refused.iter().map(ToString::to_string).collect(),
        };
        RehearsalReport {
            selected_count: 9,
            compared_count: 8,
            changes: changes.iter().map(page).collect(),
            refused: ["pay.test".into(), "mail.test".into()].into(),
            ..RehearsalReport::default()
        }
    }

    #[test]
    fn only_a_server_error_without_a_refusal_fails_the_deployment() {
        assert_eq!(
            failure(&report(&[(404, &[]), (500, &["pay.test"])]), "preview"),
            None
        );
        let broken = failure(&report(&[(500, &[]), (500, &["pay.test"])]), "preview");
        assert!(broken.unwrap().contains("breaks 1 of 8 paths"));
    }

    #[test]
    fn a_release_fails_if_it_rejects_every_path() {
        assert_eq!(failure(&report(&[(404, &[][..]); 7]), "preview"), None);
        let rejected = failure(&report(&[(404, &[][..]); 8]), "preview");
        assert!(rejected.unwrap().contains("breaks 8 of 8 paths"));
    }

    #[test]
    fn a_long_list_of_pages_is_cut() {
        let lines = describe(
            &report(&[(404, &[][..]); 8]),
            &DeploymentRecord::default(),
            "shop",
            true,
            UnixTime::ZERO,
        );
        assert_eq!(
            lines.iter().filter(|line| line.contains("status 404")).count(),
            MAX_LISTED_ITEMS
        );
        assert_eq!(lines.last().unwrap(), "  and 3 more");
    }
}
