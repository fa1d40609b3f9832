//! Serves the output of a release job or a slowly starting service on this node, which `deploy` prints meanwhile.

use std::path::Path;

use cluster::ClockReading;
use cluster::http::HttpResponse;
use common::metrics::instance::ServiceInstancePhase;
use common::metrics::job::{self, JobState};
use common::output_log::InstanceRun;
use common::output_log::retained::{self, LogChunk, LogPosition, LogReadError};
use verwalter_model::application::output_log::{self, JobOutputPage};
use verwalter_model::instances::state::ReportedInstancePhase;

use super::routes::DistributionApiResult;
use super::{ImageDistributionProcess, report_api};

pub fn handle_request(
    process: &mut ImageDistributionProcess,
    [application, job, cursor]: [&str; 3],
    now: ClockReading,
) -> DistributionApiResult {
    // The output of running services and scheduled commands is available only through SSH.
    let status = process.inputs.application_status.get(application);
    let is_release_job = status
        .and_then(|status| status.jobs.get(job))
        .is_some_and(|run| run.next_run_at.is_none());
    let mut instance = None;
    if !is_release_job {
        let found = starting_instance(process, application, job, now);
        instance = Some(found.ok_or((
            404,
            format!("{application} has no release job or starting service {job:?}"),
        ))?);
    }
    let log = output_log::path(application);
    let reader = JobOutputReader {
        log: &log,
        application,
        job,
        instance,
    };
    let page = if cursor == JobOutputPage::FIRST_CURSOR {
        let runs = job::read(report_api::metrics_prefix(process)).unwrap_or_default();
        let run = runs.get(&format!("{application}/{job}"));
        reader.latest_run(run.is_some_and(|run| run.state == JobState::Running))
    } else {
        let invalid = || {
            (
                400,
                "invalid cursor; pass the `cursor` of the previous response".to_string(),
            )
        };
        reader.after(LogPosition::parse(cursor).ok_or_else(invalid)?)
    };
    let page = page.map_err(|e| (503, format!("cannot read {}: {e}", log.display())))?;
    Ok(HttpResponse::json(&page))
}

fn starting_instance(
    process: &ImageDistributionProcess,
    application: &str,
    service: &str,
    now: ClockReading,
) -> Option<String> {
    let all = report_api::instance_reader(process).poll(|_| true, now);
    let mut instances = all.get(application)?.get(service)?.iter();
    let starting = instances
        .find(|instance| instance.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Starting))?;
    Some(format!("{service}.{}", starting.number))
}

struct JobOutputReader<'a> {
    log: &'a Path,
    application: &'a str,
    job: &'a str,
    /// Selects one instance of a service.
    instance: Option<String>,
}

impl JobOutputReader<'_> {
    fn latest_run(&self, is_running: bool) -> Result<JobOutputPage, LogReadError> {
        let chunk = retained::read_before(self.log, None)?;
        let run = self.runs(&chunk).pop().unwrap_or_default();
        // lithos reports a run before it logs the start, so a run that has ended may be the previous one.
        if is_running && run.exit.is_some() {
            return Ok(JobOutputPage::default());
        }
        Ok(page(vec![run], chunk.end, false))
    }

    fn after(&self, start: LogPosition) -> Result<JobOutputPage, LogReadError> {
        match retained::read_after(self.log, start) {
            Ok(chunk) => Ok(page(self.runs(&chunk), chunk.end, chunk.has_more)),
            Err(LogReadError::PositionLost) => {
                let mut page = self.latest_run(false)?;
                page.lines.insert(
                    0,
                    "(lines may be missing or repeated here, because the log was truncated)".into(),
                );
                Ok(page)
            }
            Err(error) => Err(error),
        }
    }

    fn runs(&self, chunk: &LogChunk) -> Vec<InstanceRun> {
        output_log::runs(&chunk.bytes, self.application, self.job, self.instance.as_deref())
    }
}

fn page(runs: Vec<InstanceRun>, end: LogPosition, has_more: bool) -> JobOutputPage {
    JobOutputPage {
        lines: runs.into_iter().flat_map(|run| run.output).collect(),
        cursor: Some(end.to_string()),
        has_more,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use sys::testing::TestTempDir;

    use super::*;

    const START: &str = ": ----- Starting \"shop/migrate.0\": \"/bin/migrate\" -----";
    const EXIT: &str = ": ----- Process \"shop/migrate.0\" exited with code 0 -----";

    #[test]
    fn each_line_of_the_current_run_is_returned_once() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let mut file = File::create(&log).unwrap();
        let mut append = |lines: &[&str]| {
            lines
                .iter()
                .for_each(|line| writeln!(file, "2031-04-05T06:07:08Z{line}").unwrap())
        };
        let reader = JobOutputReader {
            log: &log,
            application: "shop",
            job: "migrate",
            instance: None,
        };

        append(&[START, " shop/migrate.0: old", EXIT]);
        assert_eq!(reader.latest_run(false).unwrap().lines, ["old"]);
        assert_eq!(reader.latest_run(true).unwrap(), JobOutputPage::default());

        append(&[START, " shop/migrate.0: one", " shop/web.0: GET /migrate"]);
        let first = reader.latest_run(true).unwrap();
        assert_eq!(first.lines, ["one"]);
        append(&[" shop/migrate.0 stderr: two", EXIT]);
        let cursor = LogPosition::parse(&first.cursor.unwrap()).unwrap();
        assert_eq!(reader.after(cursor).unwrap().lines, ["two"]);

        append(&[": ----- Cannot start \"shop/migrate.0\": no image -----"]);
        assert_eq!(
            reader.latest_run(false).unwrap().lines,
            ["Cannot start \"shop/migrate.0\": no image"]
        );
    }
}
