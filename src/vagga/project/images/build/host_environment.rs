//! Passes the host's name resolution files and a few environment variables to the programs that run in a
//! build.

use std::collections::BTreeMap;
use std::io;

use common::container::program::DEFAULT_SEARCH_PATH;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::failure::VaggaError;

use super::builder::ImageBuilder;
use crate::config::VaggaProject;
use crate::container::{host_integration, hosts};

impl ImageBuilder<'_> {
    /// Copies the host's `resolv.conf` and `hosts` into the root filesystem being built. Called at the start
    /// of the build and by build steps that replace `/etc`.
    pub fn refresh_resolver(&mut self) -> Result<(), VaggaError> {
        let progress = &mut self.progress;
        write_resolver(&self.root, &mut |text| progress.warn(text)).map_err(VaggaError::from)
    }
}

/// Writes the host's `resolv.conf` and `hosts` into `root`. Skips a path that is not a regular file or
/// already has the same contents.
pub(super) fn write_resolver(root: &ConfinedRootDir, warn: &mut dyn FnMut(&str)) -> io::Result<()> {
    for (path, data) in hosts::files() {
        match root.lstat(path) {
            Ok(stat) if stat.kind() != FileKind::File => {
                warn(&format!(
                    "not updating {path} in the image because it is not a regular file; host name lookups \
                     during the build may fail, and if they do, remove that path in an earlier step"
                ));
                continue;
            }
            Ok(stat) if stat.size == data.len() as u64 && has_content(root, path, &data) => continue,
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(error_with_path("read", path, &e)),
            _ => {}
        }
        root.create(path, 0o644)
            .and_then(|mut file| io::Write::write_all(&mut file, &data))
            .map_err(|e| error_with_path("write", path, &e))?;
    }
    Ok(())
}

fn has_content(root: &ConfinedRootDir, path: &str, data: &[u8]) -> bool {
    let mut current = Vec::new();
    root.open_read(path)
        .and_then(|mut file| io::Read::read_to_end(&mut file, &mut current))
        .is_ok_and(|_| current == data)
}

fn error_with_path(verb: &str, path: &str, e: &io::Error) -> io::Error {
    io::Error::new(e.kind(), format!("cannot {verb} {path:?}: {e}"))
}

/// Returns the initial environment variables of a build. Only a few variables, such as proxy settings, are
/// passed on from the environment in which vagga was started.
pub(super) fn environ(
    project: &VaggaProject,
    certificates: Option<&str>,
    caller_env: &dyn Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let epoch = project.settings.source_date_epoch.to_string();
    let fixed = [
        ("TERM", "dumb"),
        ("HOME", "/tmp"),
        ("PATH", DEFAULT_SEARCH_PATH),
        ("SOURCE_DATE_EPOCH", &epoch),
    ];
    let mut environ: BTreeMap<String, String> = fixed.map(|(k, v)| (k.to_string(), v.to_string())).into();
    let session =
        host_integration::variables(project.settings.proxy_env_vars, certificates, caller_env).into_iter();
    environ.extend(session.map(|(name, value)| (name.to_string(), value)));
    environ
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::config::{ProjectConfig, VaggaSettings};

    #[test]
    fn passes_only_proxy_variables_from_the_caller() {
        let mut project = VaggaProject {
            root: "/p".into(),
            work_dir: PathBuf::new(),
            config: ProjectConfig::default(),
            origins: Default::default(),
            settings: VaggaSettings::default(),
            ..VaggaProject::default()
        };
        let caller_env = |name: &str| match name {
            "FTP_PROXY" | "FOO" | "HOME" => Some("x".to_string()),
            _ => None,
        };
        let names = |project: &VaggaProject| {
            environ(project, None, &caller_env)
                .into_keys()
                .collect::<Vec<_>>()
        };
        assert_eq!(
            names(&project),
            ["HOME", "PATH", "SOURCE_DATE_EPOCH", "TERM", "ftp_proxy"]
        );
        assert_eq!(
            environ(&project, None, &caller_env)
                .get("HOME")
                .map(String::as_str),
            Some("/tmp")
        );
        project.settings.proxy_env_vars = false;
        assert_eq!(names(&project), ["HOME", "PATH", "SOURCE_DATE_EPOCH", "TERM"]);
    }
}
