//! `lithos restart` makes the supervisor replace the containers of a daemon, and waits until the new ones are
//! ready.

use std::time::Duration;

use sys::time::MonotonicTime;

use super::flags::{RESTART, RestartOptions};
use super::{SelectedService, require_root};
use crate::config::ProcessesFileConfig;
use crate::knot::planning::load::load;
use crate::options::DEFAULT_WAIT_SECS;
use crate::switch::wait_ready::{EXIT_NOT_READY, SandboxConfigRolloutWaiter};
use crate::tree::{restart_requests, running_tree};

/// Runs `lithos restart` and returns its exit code.
pub fn main() -> i32 {
    RESTART.main(run)
}

fn run(options: RestartOptions) -> Result<i32, String> {
    let timeout = Duration::from_secs(options.timeout_secs.unwrap_or(DEFAULT_WAIT_SECS));
    require_root()?;
    let service = SelectedService::from_options(&options.service)?;
    let (key, runtime) = (service.key(), &service.master.runtime_dir);
    let refuse = |reason: &str| format!("cannot restart {key}: {reason}");
    let tree = running_tree(runtime).map_err(|e| refuse(&e))?;
    let entry = match &service.active {
        Some(entry) if entry.is_job => {
            return Err(refuse("it is a job; change its `revision` to run it again"));
        }
        Some(entry) => entry,
        None => {
            return Err(refuse(
                "it is not an active daemon; check its `kind`, and run `lithos check`",
            ));
        }
    };
    if entry.keeps_surge && service.index.is_some() {
        return Err(refuse(
            "with `keep-surge`, its instances can only restart together; omit the instance number",
        ));
    }
    let instances = Vec::from_iter(
        entry
            .instances
            .iter()
            .filter(|instance| service.includes(&instance.name)),
    );
    let Some(first) = instances.first() else {
        let count = entry.instances.len();
        return Err(refuse(&format!(
            "no such instance is configured (instances: {count}); see `lithos ps`"
        )));
    };
    // A new container reads the files again, so a mistake in them would take a working service down.
    let spec =
        load(&service.master_path, &first.name, &first.json).and_then(|loaded| loaded.build_spec(&[], None));
    spec.map_err(|e| refuse(&e))?;

    let involved = instances.iter().copied().chain(&entry.surge_instances);
    let involved = Vec::from_iter(involved.map(|instance| instance.name.clone()));
    let requested_at = MonotonicTime::now();
    restart_requests::send(runtime, &tree, &involved).map_err(|e| refuse(&e.to_string()))?;
    let no_processes = ProcessesFileConfig::new();
    let waiter = SandboxConfigRolloutWaiter::new(
        &service.sandbox,
        &no_processes,
        runtime,
        &service.master_path,
        timeout,
    );
    if let Err(reason) = waiter
        .for_restart(&instances, &involved)
        .with_substitutes_of(entry)
        .wait_until_ready(&tree, requested_at)
    {
        common::report!("lithos restart: the restart of {key} has begun, but {reason}");
        return Ok(EXIT_NOT_READY);
    }
    Ok(0)
}
