//! Creates the files that lithos needs, starts the systemd units of cantal, lithos and verwalter, and
//! verifies that the units are running.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::lithos_config::master::{DEFAULT_DEVFS_DIR, DEFAULT_PATH as LITHOS_CONFIG, LithosDirectories};
use sys::fs::replace;
use sys::host_program;

use super::print_line;

const UNITS: [&str; 3] = ["cantal", "lithos", "verwalter"];
/// Time to wait after starting the systemd units before checking that they run. systemd reports a unit as
/// active as soon as it has forked. A daemon that rejects its configuration exits within this time.
const STARTUP_TIME: Duration = Duration::from_millis(500);

/// Creates the lithos files that the Debian package installs but other installation methods do not.
pub fn prepare_lithos() -> Result<(), String> {
    let directories = LithosDirectories::of_this_host();
    for directory in [&directories.sandboxes, &directories.processes] {
        fs::create_dir_all(directory).map_err(|e| format!("cannot create {}: {e}", directory.display()))?;
    }
    if !Path::new(LITHOS_CONFIG).exists() {
        let defaults = include_bytes!("../../../../../packaging/master.yaml");
        replace(LITHOS_CONFIG.as_ref(), defaults, 0o644)
            .map_err(|e| format!("cannot write {LITHOS_CONFIG}: {e}"))?;
        print_line(&format!("wrote {LITHOS_CONFIG}"))?;
    }
    // If the operator has configured a different `devfs-dir` for lithos, the operator also creates the device
    // files in it.
    let has_own_devices = directories.devfs != Path::new(DEFAULT_DEVFS_DIR);
    if !has_own_devices && !Path::new(DEFAULT_DEVFS_DIR).join("null").exists() {
        create_devices().map_err(|reason| {
            format!(
                "cannot create the devices that lithos needs: {reason}; run \"lithos mkdev \
                {DEFAULT_DEVFS_DIR}\" as root, then repeat this command"
            )
        })?;
        print_line(&format!("created {DEFAULT_DEVFS_DIR}"))?;
    }
    Ok(())
}

fn create_devices() -> Result<(), String> {
    // The PATH of sudo may lack the directory that the tools were installed in.
    let sibling = std::env::current_exe().map(|path| path.with_file_name("lithos_mkdev"));
    let program = sibling.ok().filter(|path| path.exists());
    let output = host_program::command(program.unwrap_or_else(|| PathBuf::from("lithos_mkdev")))
        .arg(DEFAULT_DEVFS_DIR)
        .output()
        .map_err(|e| format!("lithos_mkdev: {e}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().into())
    }
}

/// Enables and starts the systemd units of cantal, lithos and verwalter. Returns `false` if the system has no
/// `systemctl`.
pub fn start(options_changed: bool) -> Result<bool, String> {
    let restart = options_changed.then(|| vec!["try-restart", "cantal", "verwalter"]);
    let enable = [&["enable", "--now"][..], &UNITS].concat();
    for arguments in restart.into_iter().chain([enable]) {
        let Ok(status) = host_program::command("systemctl").args(&arguments).status() else {
            print_line(
                "systemctl was not found: start cantal, lithos and verwalter with this system's service manager",
            )?;
            return Ok(false);
        };
        if !status.success() {
            let command = arguments.join(" ");
            return Err(format!(
                "systemctl {command} failed ({status}); the configuration files were kept, so fix the \
                 error shown above and repeat this command"
            ));
        }
    }
    // Check that the units really run. `systemctl enable --now` also succeeds for a unit that systemd skips
    // because of an unmet condition.
    std::thread::sleep(STARTUP_TIME);
    let inactive: Vec<&str> = UNITS.into_iter().filter(|unit| !is_active(unit)).collect();
    if !inactive.is_empty() {
        return Err(format!(
            "{} did not start; see \"systemctl status {}\", then repeat this command",
            inactive.join(" and "),
            inactive.join(" ")
        ));
    }
    print_line(&format!("started {}", UNITS.join(", ")))?;
    Ok(true)
}

fn is_active(unit: &str) -> bool {
    let status = host_program::command("systemctl")
        .args(["is-active", "--quiet", unit])
        .status();
    status.is_ok_and(|status| status.success())
}
