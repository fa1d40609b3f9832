//! Applies an image's `HEALTHCHECK` and `STOPSIGNAL` to a service of a `keep-running` group.

use sys::process::signal_by_name;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec};
use vagga_project::storage::{ContainerImage, ImageStartupConfig};

/// Returns `info` with the effective `healthcheck` and `stop-signal`. The result has a `healthcheck` only if
/// that check has a command and should run.
pub fn apply(info: &ServiceSpec, image: &ContainerImage) -> Result<ServiceSpec, VaggaError> {
    let mut startup = ImageStartupConfig::default();
    if let CommandScriptOrArgv::Image(_) = info.run {
        startup =
            ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    }
    Ok(apply_startup(info, &startup))
}

/// Like [`apply`], for an image whose metadata has been read.
pub fn apply_startup(info: &ServiceSpec, startup: &ImageStartupConfig) -> ServiceSpec {
    let mut info = info.clone();
    let mut check = info.checks.healthcheck.take().unwrap_or_default();
    if let CommandScriptOrArgv::Image(_) = info.run {
        let signal = startup.stop_signal.as_ref().map(|name| name.to_uppercase());
        info.stop.stop_signal = info
            .stop
            .stop_signal
            .or(signal.filter(|name| signal_by_name(name).is_some()));
        if let Some(inherited) = &startup.healthcheck {
            check.command = check
                .command
                .or(inherited.argv().map(CommandScriptOrArgv::Command));
            check.interval = check.interval.or(inherited.interval);
            check.timeout = check.timeout.or(inherited.timeout);
            check.retries = check.retries.or(inherited.retries);
            check.start_period = check.start_period.or(inherited.start_period);
            check.start_interval = check.start_interval.or(inherited.start_interval);
        }
    }
    let is_replaced = info.job || info.checks.ready.is_some() || info.checks.health.is_some();
    info.checks.healthcheck = (check.command.is_some() && !check.disable && !is_replaced).then_some(check);
    info
}
