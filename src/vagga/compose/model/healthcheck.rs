//! The key `healthcheck` of a Compose service.

use common::service::{CommandScriptOrArgv, ServiceHealthcheckConfig};

use super::spec::SpecReader;
use crate::load::tree::{ComposeYamlNode, string_list};

impl SpecReader<'_> {
    pub fn healthcheck(&mut self, check: &ComposeYamlNode) -> ServiceHealthcheckConfig {
        let words = string_list(check.get("test"));
        if check.has_flag("disable") || words == ["NONE"] {
            return ServiceHealthcheckConfig {
                disable: true,
                ..ServiceHealthcheckConfig::default()
            };
        }
        let command = match (check.get_string("test"), words.split_first()) {
            (Some(script), _) => Some(CommandScriptOrArgv::Shell(script)),
            (_, Some((first, [script, ..]))) if first == "CMD-SHELL" => {
                Some(CommandScriptOrArgv::Shell(script.clone()))
            }
            (_, Some((first, argv @ [_, ..]))) if first == "CMD" => {
                Some(CommandScriptOrArgv::Command(argv.to_vec()))
            }
            (_, Some(_)) => {
                let warning =
                    check.warning("healthcheck: `test` was ignored; start it with CMD or CMD-SHELL");
                self.differences.input(Err(warning))
            }
            (_, None) => None,
        };
        let retries = check.get("retries");
        ServiceHealthcheckConfig {
            command,
            interval: self.duration(check, "interval"),
            timeout: self.duration(check, "timeout"),
            start_period: self.duration(check, "start_period"),
            start_interval: self.duration(check, "start_interval"),
            retries: retries.and_then(|value| self.count("retries", value, value.text()?)),
            disable: false,
        }
    }
}
