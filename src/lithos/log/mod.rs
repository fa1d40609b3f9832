//! What supervisors say, and what becomes of the output of processes: the form of its lines, and the files
//! that are put aside.

pub mod growth;
pub mod limit;
pub mod lines;
pub mod renewal;
pub mod rotation;
pub mod umask;

use super::config::Master;
use crate::daemon::syslog::Syslog;

/// Syslog, if the master file asks for it; `tag` follows the name that messages have there.
///
/// Errors: a text that names the key.
pub fn syslog(master: &Master, tag: &str) -> Result<Option<Syslog>, String> {
    let facility = master.syslog_facility.as_ref();
    let tag = format!("{}{tag}", master.syslog_app_name);
    facility.map(|facility| Syslog::new(facility, tag)).transpose()
}
