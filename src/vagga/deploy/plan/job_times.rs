//! Applies the deploy file's `timeout` and `time-zone`. The `timezone` of a Compose job takes precedence.

use common::config::duration;
use vagga_base::failure::VaggaError;

use super::facts::CheckoutFacts;
use super::process::PlannedReleaseProcess;
use crate::deploy_file::ApplicationDeployFile;

pub fn apply(
    file: &ApplicationDeployFile,
    checkout: &dyn CheckoutFacts,
    processes: &mut [PlannedReleaseProcess],
) -> Result<(), VaggaError> {
    let limited = processes.iter().filter(|process| !process.is_on_demand());
    let names = Vec::from_iter(limited.map(|process| &*process.name));
    for name in file.config.timeout.keys() {
        file.check_name(
            &["timeout", name],
            "job, scheduled command or service",
            name,
            &names,
        )?;
    }
    let rule = file
        .config
        .time_zone
        .as_deref()
        .map(|name| checkout.time_zone_rule(name));
    let rule = rule.transpose().map_err(|e| file.error(&["time-zone"], &e))?;
    for process in processes {
        if process.release.schedule.is_some() {
            let own = process
                .declared()
                .and_then(|job| job.triggers.as_ref()?.time_zone.as_deref());
            let own = own.map(|name| checkout.time_zone_rule(name)).transpose();
            let own = own.map_err(|reason| VaggaError::new(format!("{}: {reason}", process.location())))?;
            process.release.time_zone = own.or_else(|| rule.clone());
        }
        let limit = file
            .config
            .timeout
            .get(&process.name)
            .map(|text| parse_seconds(text));
        process.release.timeout_secs = limit
            .transpose()
            .map_err(|e| file.error(&["timeout", &process.name], &e))?;
    }
    Ok(())
}

fn parse_seconds(text: &str) -> Result<u32, String> {
    match duration::parse(text)?.as_secs() {
        0 => Err("a time limit must be at least 1s; for no limit, remove the entry".into()),
        seconds => Ok(seconds.try_into().unwrap_or(u32::MAX)),
    }
}
