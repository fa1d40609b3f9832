//! Formats the failing, the slowest and the busiest pages of an application for `top`.

use std::time::Duration;

use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use common::cli::units;
use sys::time::UnixTime;
use verwalter_model::application::pages::{PageRanking, PageReport, PageTable, PageTotals};
use verwalter_model::distribution::application_report::ApplicationReportRelease;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::tables::format_time;

const MAX_PAGES: usize = 10;
const MAX_RECENT_PAGES: usize = 3;
const MAX_RELEASES: usize = 10;

/// Returns a line for each of the worst pages, or nothing if all pages work.
pub fn recent_problems(pages: &PageTable) -> String {
    let failing = pages
        .top(PageRanking::Failing, MAX_RECENT_PAGES)
        .into_iter()
        .map(|(page, totals)| {
            format!(
                "failing: {page}, {} of {} recently finished requests",
                totals.errors, totals.requests
            )
        });
    let slow = pages
        .top(PageRanking::Slowest, MAX_RECENT_PAGES)
        .into_iter()
        .map(|(page, totals)| {
            let longest = totals.slowest.first().map_or(0, |request| request.duration_ms);
            let longest = units::duration(Duration::from_millis(longest));
            format!(
                "slow: {page}, {} of {} recently finished requests, up to {longest}",
                totals.slow, totals.requests
            )
        });
    failing
        .chain(slow)
        .map(|line| sanitize_for_terminal(&line) + "\n")
        .collect()
}

/// `releases` is sorted newest first.
pub fn history(application: &str, report: &PageReport, releases: &[ApplicationReportRelease]) -> String {
    let Some(since) = report.since else {
        return format!("{application}: no requests in this period\n");
    };
    let mut total = PageTotals::default();
    report
        .pages
        .0
        .values()
        .for_each(|totals| total.add(totals.clone()));
    let mut text = format!(
        "{application}: {} requests since {}, {} failed, {} took over 1s\n",
        total.requests,
        format_time(since),
        total.errors,
        total.slow
    );
    for release in releases
        .iter()
        .take_while(|release| release.time >= since)
        .take(MAX_RELEASES)
    {
        let subject = release.commit_subject.as_deref().unwrap_or_default();
        let line = format!(
            "release {}  {}  {subject}",
            release.version,
            format_time(release.time)
        );
        text += &(sanitize_for_terminal(line.trim_end()) + "\n");
    }
    let moment = |time: UnixTime| match releases.iter().find(|release| release.time <= time) {
        Some(release) => format!("{} ({})", format_time(time), release.version),
        None => format_time(time),
    };
    for (ranking, title, detail) in [
        (PageRanking::Failing, "FAILING", "LAST ERROR"),
        (PageRanking::Slowest, "SLOWEST", "SLOWEST REQUEST"),
        (PageRanking::Busiest, "BUSIEST", ""),
    ] {
        let mut rows = vec![[title, "REQUESTS", "ERRORS", "SLOW", "MEAN", detail].map(String::from)];
        for (page, totals) in report.pages.top(ranking, MAX_PAGES) {
            let detail = match ranking {
                PageRanking::Failing => totals.last_errors.first().map(|request| match request.status {
                    0 | 499 => format!("no response at {}", moment(request.time)),
                    status => format!("{status} at {}", moment(request.time)),
                }),
                PageRanking::Slowest => totals.slowest.first().map(|request| {
                    let duration = units::duration(Duration::from_millis(request.duration_ms));
                    format!("{duration} at {}", moment(request.time))
                }),
                PageRanking::Busiest => None,
            };
            let [requests, errors, slow] =
                [totals.requests, totals.errors, totals.slow].map(|n| n.to_string());
            let mean = units::duration(totals.mean());
            let row = [
                page.clone(),
                requests,
                errors,
                slow,
                mean,
                detail.unwrap_or_default(),
            ];
            rows.push(row.map(|cell| sanitize_for_terminal(&cell)));
        }
        if rows.len() > 1 {
            text += &format!(
                "\n{}",
                aligned_table([Left, Right, Right, Right, Right, Left], &rows)
            );
        }
    }
    text
}
