//! Implements `lithos switch --boot-delay`, which delays a sandbox's containers after a reboot.
//!
//! While this node is down, the cluster may move the sandbox's data to another node. The delay gives the scheduler
//! time to replace the outdated processes file. It is limited, so that a node without peers still starts its services.
//!
//! `.SANDBOX.boot-delay`, next to the processes file, contains the delay in seconds. `RUNTIME/boot-delay/SANDBOX`
//! contains the ID of the boot in which the sandbox was last switched. `RUNTIME/first-start` contains a boot ID and the
//! monotonic time, in milliseconds, at which the supervisor first started in that boot.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sys::fs::replace;
use sys::proc::boot_id;
use sys::time::MonotonicTime;

use crate::once::{format_io_error, read_if_exists, write_boot_id};

const FIRST_START_FILE: &str = "first-start";

pub struct BootDelayFiles<'a> {
    setting: PathBuf,
    confirmation: PathBuf,
    runtime_dir: &'a Path,
}

impl<'a> BootDelayFiles<'a> {
    pub fn new(sandbox: &str, processes_file: &Path, runtime_dir: &'a Path) -> BootDelayFiles<'a> {
        BootDelayFiles {
            setting: processes_file.with_file_name(format!(".{sandbox}.boot-delay")),
            confirmation: runtime_dir.join("boot-delay").join(sandbox),
            runtime_dir,
        }
    }

    /// Ends the delay of the current boot, and sets the delay for later boots. Zero removes the setting.
    pub fn record_switch(&self, seconds: u32) -> Result<(), String> {
        if seconds == 0 {
            return match fs::remove_file(&self.setting) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => {
                    Err(format_io_error("remove", &self.setting, &e))
                }
                _ => Ok(()),
            };
        }
        // Without the confirmation, a concurrent reload would apply the new setting to the current boot.
        write_boot_id(&self.confirmation).map_err(|e| format_io_error("write", &self.confirmation, &e))?;
        replace(&self.setting, format!("{seconds}\n").as_bytes(), 0o644)
            .map_err(|e| format_io_error("write", &self.setting, &e))
    }

    /// Returns the end of the delay, or `None` if the sandbox's containers may start.
    pub fn held_until(&self) -> Result<Option<MonotonicTime>, String> {
        let Some(text) = read_if_exists(&self.setting)? else {
            return Ok(None);
        };
        if read_if_exists(&self.confirmation)? == Some(boot_id()) {
            return Ok(None);
        }
        let seconds = text.trim().parse().map_err(|_| {
            format!(
                "{} does not contain a number of seconds; run lithos switch again",
                self.setting.display()
            )
        })?;
        // Without a recorded start, the delay counts from the boot, so that it always ends.
        let end = first_start(self.runtime_dir).unwrap_or(MonotonicTime::ZERO) + Duration::from_secs(seconds);
        Ok((MonotonicTime::now() < end).then_some(end))
    }
}

/// Records the current time, unless the supervisor has already started in this boot.
pub fn record_supervisor_start(runtime_dir: &Path) -> Result<(), String> {
    if first_start(runtime_dir).is_some() {
        return Ok(());
    }
    let path = runtime_dir.join(FIRST_START_FILE);
    let text = format!("{} {}", boot_id(), MonotonicTime::now().as_millis());
    replace(&path, text.as_bytes(), 0o644).map_err(|e| format_io_error("write", &path, &e))
}

fn first_start(runtime_dir: &Path) -> Option<MonotonicTime> {
    let text = fs::read_to_string(runtime_dir.join(FIRST_START_FILE)).ok()?;
    let millis = text.strip_prefix(&boot_id())?.trim().parse().ok()?;
    Some(MonotonicTime::from_millis(millis))
}
