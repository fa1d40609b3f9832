//! The output logs: each is of one sandbox, or their rules for old output would be about the same file.

use std::collections::BTreeMap;

use crate::lithos::config::sandbox::{output_log_name, OutputLog};
use crate::lithos::config::{Processes, Sandbox};

/// The processes that write each output log.
#[derive(Debug, Default)]
pub struct OutputLogs(BTreeMap<String, Writer>);

#[derive(Debug)]
struct Writer {
    sandbox: String,
    shown: String,
}

impl OutputLogs {
    /// Notes the logs of a sandbox; a line for each that is one of another sandbox as well. Nothing is
    /// refused for this.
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
