//! Detects output log files that are shared by several sandboxes, whose rotation settings would then
//! conflict.

use std::collections::BTreeMap;

use crate::lithos::config::sandbox::{output_log_name, OutputLog};
use crate::lithos::config::{Processes, Sandbox};

/// A map from each output log file name to the sandbox that writes to it.
#[derive(Debug, Default)]
pub struct OutputLogs(BTreeMap<String, Writer>);

#[derive(Debug)]
struct Writer {
    sandbox: String,
    shown: String,
}

impl OutputLogs {
    /// Records the output logs of a sandbox and returns a warning for each log that another sandbox also
    /// uses. A shared log is not an error.
    pub fn take(&mut self, name: &str, sandbox: &Sandbox, processes: &Processes) -> Vec<String> {
        let mut shared = Vec::new();
        for process in processes.keys() {
            let log = output_log_name(sandbox.output_log, name, process);
            let shown = match sandbox.output_log {
                OutputLog::Sandbox => format!("sandbox {name}"),
                OutputLog::Process => format!("process {process} of sandbox {name}"),
            };
            let writer = Writer {
                sandbox: name.into(),
                shown,
            };
            match self.0.get(&log) {
                Some(other) if other.sandbox == name => {}
                Some(other) => {
                    let text = format!(
                        "output-log: {} and {} write to the same file, {log}; rename one of them",
                        other.shown, writer.shown
                    );
                    if !shared.contains(&text) {
                        shared.push(text);
                    }
                }
                None => drop(self.0.insert(log, writer)),
            }
        }
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config;

    #[test]
    fn a_log_of_two_sandboxes_is_said_once_with_both() {
        let mut logs = OutputLogs::default();
        let mut take = |name: &str, how: &str, processes: &[&str]| {
            let sandbox: Sandbox = config::parse("s", format!("output-log: {how}").as_bytes()).unwrap();
            let entries: String = processes
                .iter()
                .map(|process| format!("{process}: {{image: i, config: /c}}\n"))
                .collect();
            logs.take(name, &sandbox, &config::parse("p", entries.as_bytes()).unwrap())
        };
        assert_eq!(take("shop", "process", &["eu", "eu.web", "us"]), [""; 0]);
        assert_eq!(
            take("shop.eu", "sandbox", &["web", "job"]),
            ["output-log: process eu of sandbox shop and sandbox shop.eu write to the same file, shop.eu.log; rename one of them"]
        );
        assert_eq!(take("shop.us", "sandbox", &[]), [""; 0], "nothing writes there");
        assert_eq!(take("shop.eu", "process", &["web"]).len(), 1);
        assert_eq!(take("shop.asia", "process", &["web"]), [""; 0]);
    }
}
