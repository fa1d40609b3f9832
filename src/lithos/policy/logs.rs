//! Detects log files that receive the container output of several sandboxes (applications). The log rotation
//! settings of those sandboxes would conflict.

use std::collections::BTreeMap;

use crate::config::sandbox::{OutputLogSharingMode, output_log_name};
use crate::config::{ProcessesFileConfig, SandboxConfig};

/// A map from each output log file name to the sandbox that writes to it.
#[derive(Debug, Default)]
pub struct SandboxesByLogFile(BTreeMap<String, LogOwningSandbox>);

#[derive(Debug)]
struct LogOwningSandbox {
    sandbox: String,
    description: String,
}

impl SandboxesByLogFile {
    /// Records the output logs of a sandbox and returns a warning for each log that another sandbox also
    /// uses. A shared log is not an error.
    pub fn register(
        &mut self,
        name: &str,
        sandbox: &SandboxConfig,
        processes: &ProcessesFileConfig,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for process in processes.keys() {
            let log = output_log_name(sandbox.output_log, name, process);
            let description = match sandbox.output_log {
                OutputLogSharingMode::Sandbox => format!("sandbox {name}"),
                OutputLogSharingMode::Process => format!("process {process} of sandbox {name}"),
            };
            let writer = LogOwningSandbox {
                sandbox: name.into(),
                description,
            };
            match self.0.get(&log) {
                Some(other) if other.sandbox == name => {}
                Some(other) => {
                    let text = format!(
                        "output-log: {} and {} write to the same file, {log}; rename one of them",
                        other.description, writer.description
                    );
                    if !warnings.contains(&text) {
                        warnings.push(text);
                    }
                }
                None => drop(self.0.insert(log, writer)),
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    #[test]
    fn warns_once_about_log_shared_by_two_sandboxes() {
        let mut logs = SandboxesByLogFile::default();
        let mut register = |name: &str, mode: &str, processes: &[&str]| {
            let sandbox: SandboxConfig =
                config::parse("s", format!("output-log: {mode}").as_bytes()).unwrap();
            let entries: String = processes
                .iter()
                .map(|process| format!("{process}: {{image: i, config: /c}}\n"))
                .collect();
            logs.register(name, &sandbox, &config::parse("p", entries.as_bytes()).unwrap())
        };
        assert_eq!(register("shop", "process", &["eu", "eu.web", "us"]), [""; 0]);
        assert_eq!(
            register("shop.eu", "sandbox", &["web", "job"]),
            [
                "output-log: process eu of sandbox shop and sandbox shop.eu write to the same file, shop.eu.log; rename one of them"
            ]
        );
        assert_eq!(
            register("shop.us", "sandbox", &[]),
            [""; 0],
            "nothing writes there"
        );
        assert_eq!(register("shop.eu", "process", &["web"]).len(), 1);
        assert_eq!(register("shop.asia", "process", &["web"]), [""; 0]);
    }
}
