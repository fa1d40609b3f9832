//! Logging for lithos: supervisor logs, the line format of container output, and the default size limit.

pub mod limit;
pub mod lines;
pub mod reopen;
pub mod umask;
pub mod write_watcher;

use common::daemon::syslog::SyslogClient;

use crate::config::LithosMasterConfig;

/// Returns a syslog client if `master.yaml` sets `syslog-facility`. `tag` is appended to the application name
/// in each syslog message.
///
/// The error message names the invalid configuration key.
pub fn syslog(master: &LithosMasterConfig, tag: &str) -> Result<Option<SyslogClient>, String> {
    let facility = master.syslog_facility.as_ref();
    let tag = format!("{}{tag}", master.syslog_app_name);
    facility
        .map(|facility| SyslogClient::new(facility, tag))
        .transpose()
}
