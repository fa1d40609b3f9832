//! Exports the initial contents of tmpfs volumes (their `subdirs` and `files` keys) to lithos.
//!
//! The exported command line starts a shell, which creates the contents and then executes the program. The command
//! line is part of the image's ID. For an image without a shell, and for an application's release, lithos creates the
//! contents instead.

use std::collections::BTreeMap;
use std::path::Path;

use common::escape::shell_quote_if_needed;
use common::service::ServiceSpec;
use sys::path::ConfinedRootDir;
use vagga_project::config::{VaggaContainerConfig, VaggaVolumeConfig};

use super::volume_init::SHELL;

const MKDIR: &str = "/bin/mkdir";

/// Returns whether the image has the shell and `mkdir` that are needed to populate a tmpfs.
pub fn can_populate(image: &ConfinedRootDir) -> bool {
    image.exists(SHELL) && image.exists(MKDIR)
}

/// Returns a command line that populates the process's tmpfs volumes and then executes `argv`.
pub fn populate_first(container: &VaggaContainerConfig, info: &ServiceSpec, argv: &[String]) -> Vec<String> {
    let volumes: BTreeMap<_, _> = container.volumes.iter().chain(&info.volumes).collect();
    let mut steps = Vec::new();
    for (mount_point, volume) in volumes {
        let VaggaVolumeConfig::Tmpfs(tmpfs) = volume else {
            continue;
        };
        let shell_path = |path: &Path| shell_quote_if_needed(&mount_point.join(path).display().to_string());
        for (path, subdir) in &tmpfs.subdirs {
            steps.push(format!("{MKDIR} -p -m {:o} {}", subdir.mode, shell_path(path)));
        }
        for (path, text) in &tmpfs.files {
            if let Some(parent) = path.parent().filter(|parent| *parent != Path::new("")) {
                steps.push(format!("{MKDIR} -p {}", shell_path(parent)));
            }
            let text = shell_quote_if_needed(text.as_deref().unwrap_or_default());
            steps.push(format!("printf %s {text} > {}", shell_path(path)));
        }
    }
    if steps.is_empty() {
        return argv.to_vec();
    }
    let script = format!("{} && exec \"$@\"", steps.join(" && "));
    [&[SHELL, "-c", &script, "--"].map(String::from), argv].concat()
}
