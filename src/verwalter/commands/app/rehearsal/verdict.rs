//! Turns the evidence from a copy into the last lines of a deployment.
//!
//! A path that worked in production, and in the copy before the release, must still work afterwards. The node has
//! already left out the paths that the copy's deploy file ignores.

use std::collections::BTreeSet;

use common::cli::units;
use common::daemon::page_request::describe_status;
use serde_json::json;
use sys::time::UnixTime;
use verwalter_model::application::sites::split_route;
use verwalter_model::ssh::rehearsal::{ChangedPage, ProductionLink, RehearsalReport};
use verwalter_node::rehearsal::pages::url_pattern;

use crate::deploy::record::DeploymentRecord;

const MAX_LISTED_ITEMS: usize = 10;
/// The entry of `ignore` that accepts a rehearsal without evidence.
const EMPTY_REHEARSAL: &str = "empty-rehearsal";
/// The entry that accepts redirects and forms that lead to the parent.
const PRODUCTION_LINKS: &str = "production-links";

pub struct RehearsalVerdict<'a> {
    pub report: &'a RehearsalReport,
    pub application: &'a str,
    pub parent: &'a str,
    pub exceptions: &'a [String],
    /// Whether the copy's deploy file sets variables, which may allow only the copy's host name.
    pub has_own_values: bool,
    /// Whether the parent has a domain.
    pub has_domain: bool,
    pub is_deployed: bool,
}

impl RehearsalVerdict<'_> {
    /// Returns the last line if the pages fail the deployment.
    pub fn failure(&self) -> Option<String> {
        let (report, application, parent) = (self.report, self.application, self.parent);
        if !report.changes.is_empty() {
            return Some(format!(
                "the release breaks {} of {} paths, and keeps running on {application}; see `vagga logs --on {application}`",
                report.changes.len(),
                report.compared_count
            ));
        }
        if let Some(domain) = report
            .rejected_parent_domain
            .as_ref()
            .filter(|_| !self.has_own_values)
        {
            return Some(format!(
                "the release rejects the host name {domain}, which {parent} needs; see `vagga logs --on {application}`"
            ));
        }
        if let Some(link) = self.production_link() {
            return Some(format!(
                "{application} sends its testers to {}, where they would change real data",
                link.domain
            ));
        }
        self.lacks_evidence().then(|| { format!( "the release is untested, because no path that visitors of {parent} have requested could be compared; \
                 visit its pages, and deploy again"
            )
        })
    }

    fn production_link(&self) -> Option<&ProductionLink> {
        let is_accepted = self.exceptions.iter().any(|entry| entry == PRODUCTION_LINKS);
        self.report.production_link.as_ref().filter(|_| !is_accepted)
    }

    fn describe_production_link(&self, link: &ProductionLink) -> String {
        let action = if link.is_form {
            "has a form that posts to"
        } else {
            "redirects to"
        };
        let next_step = match link.variables.is_empty() {
            true => "no environment variable has that domain, so check the code, its files and its stored settings".into(),
            false => format!("that domain is in {}; set the copy's own under `environ` in {}.deploy.yaml", list(&link.variables), self.application),
        };
        format!(
            "error: https://{} {action} {}; {next_step}",
            link.url, link.domain
        )
    }

    /// A home page that nobody has requested does not show that the pages in use work.
    fn lacks_evidence(&self) -> bool {
        self.is_deployed
            && self.has_domain
            && self.report.compared_count == self.report.unvisited_count
            && !self.exceptions.iter().any(|entry| entry == EMPTY_REHEARSAL)
    }

    /// Returns the lines that precede the last one.
    pub fn describe(&self, record: &DeploymentRecord, now: UnixTime) -> Vec<String> {
        let report = self.report;
        let mut lines = vec![self.describe_data(record, now)];
        if self.is_deployed && self.has_domain {
            lines.push(format!(
                "compared {} of {} recent GET paths of {}; query strings, POST requests and pages behind a login are not covered",
                report.compared_count, report.selected_count, self.parent
            ));
        }
        if !report.uncompared_patterns.is_empty() {
            lines.push(format!("not compared: {}", list(&report.uncompared_patterns)));
        }
        let ignored = BTreeSet::from_iter(
            self.exceptions
                .iter()
                .filter(|entry| *entry != EMPTY_REHEARSAL)
                .cloned(),
        );
        if !ignored.is_empty() {
            lines.push(format!(
                "ignored by {}.deploy.yaml: {}",
                self.application,
                list(&ignored)
            ));
        }
        if let Some(domain) = &report.rejected_domain {
            lines.push(format!(
                "note: the application rejects the host name {domain}; allow it under `environ` in the copy's own deploy file"
            ));
        }
        if !report.refused.is_empty() {
            lines.push(format!(
                "the copy is sealed, and was refused a connection to {}",
                list(&report.refused)
            ));
        }
        lines.extend(report.changes.iter().take(MAX_LISTED_ITEMS).map(describe_change));
        if report.changes.len() > MAX_LISTED_ITEMS {
            lines.push(format!("  and {} more", report.changes.len() - MAX_LISTED_ITEMS));
        }
        lines.extend(
            self.production_link()
                .map(|link| self.describe_production_link(link)),
        );
        lines.extend(self.exception_hint());
        lines
    }

    fn describe_data(&self, record: &DeploymentRecord, now: UnixTime) -> String {
        let jobs = record.job_durations.iter().map(|(name, time)| {
            format!(
                "job {name} took {}",
                units::seconds(time.as_secs_f64().round().max(1.0) as u64)
            )
        });
        let data = match &self.report.backup {
            Some(backup) => {
                let age = units::seconds(now.duration_since(backup.time).as_secs());
                format!("the data is {age} old (backup {} of {})", backup.id, self.parent)
            }
            None => format!("{} has no volumes to copy", self.parent),
        };
        Vec::from_iter(jobs.chain([data])).join("; ")
    }

    /// Returns the line of the deploy file that accepts the failure.
    fn exception_hint(&self) -> Option<String> {
        let urls = self.report.changes.iter().map(|page| &page.url);
        // A pattern would also excuse the paths that still work.
        let mut entries = BTreeSet::from_iter(urls.clone().map(|url| {
            let pattern = url_pattern(url);
            match urls.clone().filter(|other| url_pattern(other) == pattern).count() {
                1 => split_route(url).1.into(),
                _ => pattern,
            }
        }));
        entries.extend(self.production_link().map(|_| PRODUCTION_LINKS.into()));
        if entries.is_empty() {
            entries.insert(self.lacks_evidence().then_some(EMPTY_REHEARSAL)?.into());
        }
        entries.extend(self.exceptions.iter().cloned());
        let quoted = Vec::from_iter(entries.iter().map(|entry| json!(entry).to_string()));
        Some(format!(
            "if this is intended, write into {}.deploy.yaml:\n  ignore: [{}]",
            self.application,
            quoted.join(", ")
        ))
    }
}

fn describe_change(page: &ChangedPage) -> String {
    let status = describe_status(&format_args!("https://{}", page.url), page.status);
    match page.refused.is_empty() {
        true => format!("error: in the copy, {status}"),
        false => format!(
            "error: in the copy, {status}, and was refused a connection to {}",
            list(&page.refused)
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

    fn verdict<'a>(report: &'a RehearsalReport, exceptions: &'a [String]) -> RehearsalVerdict<'a> {
        RehearsalVerdict {
            report,
            application: "preview",
            parent: "shop",
            exceptions,
            has_own_values: false,
            has_domain: true,
            is_deployed: true,
        }
    }

    #[test]
    fn every_changed_page_fails_the_deployment_and_a_long_list_is_cut() {
        let page = |number: usize| ChangedPage {
            url: format!("shop.test/orders/{number}"),
            status: [404, 500][number % 2],
            refused: ["pay.test".into()].into(),
        };
        let report = RehearsalReport {
            compared_count: 20,
            changes: (0..13).map(page).collect(),
            ..RehearsalReport::default()
        };
        let exceptions = ["/old".into()];
        let broken = verdict(&report, &exceptions);
        assert!(broken.failure().unwrap().contains("breaks 13 of 20 paths"));
        let text = broken
            .describe(&DeploymentRecord::default(), UnixTime::ZERO)
            .join("\n");
        assert!(text.contains(
            "/orders/9 returns status 500, and was refused a connection to pay.test\n  and 3 more"
        ));
        assert!(text.ends_with(r#"ignore: ["/old", "/orders/:id"]"#));
    }

    #[test]
    fn a_link_to_production_fails_the_deployment_and_names_the_variables() {
        let report = RehearsalReport {
            compared_count: 2,
            production_link: Some(ProductionLink {
                url: "preview.shop.test/".into(),
                domain: "shop.test".into(),
                is_form: false,
                variables: ["SITE_URL".into()].into(),
            }),
            ..RehearsalReport::default()
        };
        let linked = verdict(&report, &[]);
        assert!(
            linked
                .failure()
                .unwrap()
                .contains("sends its testers to shop.test")
        );
        let text = linked
            .describe(&DeploymentRecord::default(), UnixTime::ZERO)
            .join("\n");
        assert!(
            text.contains("redirects to shop.test; that domain is in SITE_URL;"),
            "{text}"
        );
        assert!(text.ends_with(r#"ignore: ["production-links"]"#));
        assert_eq!(verdict(&report, &[PRODUCTION_LINKS.into()]).failure(), None);
    }

    #[test]
    fn only_a_copy_with_its_own_values_may_reject_the_host_name_of_production() {
        let report = RehearsalReport {
            compared_count: 2,
            rejected_parent_domain: Some("shop.test".into()),
            ..RehearsalReport::default()
        };
        assert!(
            verdict(&report, &[])
                .failure()
                .unwrap()
                .contains("rejects the host name shop.test")
        );
        let with_values = RehearsalVerdict {
            has_own_values: true,
            ..verdict(&report, &[])
        };
        assert_eq!(with_values.failure(), None);
    }

    #[test]
    fn an_application_with_a_domain_needs_a_visited_page_or_an_exception() {
        let report = |compared_count, unvisited_count| RehearsalReport {
            compared_count,
            unvisited_count,
            ..RehearsalReport::default()
        };
        assert_eq!(verdict(&report(2, 1), &[]).failure(), None);
        for empty in [report(0, 0), report(1, 1)] {
            assert!(verdict(&empty, &[]).failure().unwrap().contains("untested"));
            assert_eq!(verdict(&empty, &[EMPTY_REHEARSAL.into()]).failure(), None);
            let without_domain = RehearsalVerdict {
                has_domain: false,
                ..verdict(&empty, &[])
            };
            assert_eq!(without_domain.failure(), None);
        }
    }
}
