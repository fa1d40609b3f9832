//! The key `healthcheck` of a Compose service, and Compose's durations.

use std::time::Duration;

use common::config::duration;

use crate::Checked;
use crate::load::tree::{ComposeYamlNode, string_list};

/// The image provides the settings that are `None`.
#[derive(Debug)]
pub struct ComposeHealthcheck {
    pub is_disabled: bool,
    pub test: Option<Checked<HealthcheckTest>>,
    pub interval: Option<Checked<Duration>>,
    pub timeout: Option<Checked<Duration>>,
    pub start_period: Option<Checked<Duration>>,
    pub start_interval: Option<Checked<Duration>>,
    /// The text of the number. vagga's schema validates it.
    pub retries: Option<String>,
}

#[derive(Debug)]
pub enum HealthcheckTest {
    Shell(String),
    Command(Vec<String>),
}

impl ComposeHealthcheck {
    pub(super) fn read(check: &ComposeYamlNode) -> ComposeHealthcheck {
        let words = string_list(check.get("test"));
        let test = match (check.get_string("test"), words.split_first()) {
            (Some(script), _) => Some(Ok(HealthcheckTest::Shell(script))),
            (_, Some((first, [script, ..]))) if first == "CMD-SHELL" => {
                Some(Ok(HealthcheckTest::Shell(script.clone())))
            }
            (_, Some((first, argv @ [_, ..]))) if first == "CMD" => {
                Some(Ok(HealthcheckTest::Command(argv.to_vec())))
            }
            (_, Some(_)) => Some(Err(
                check.warning("healthcheck: `test` was ignored; start it with CMD or CMD-SHELL")
            )),
            (_, None) => None,
        };
        ComposeHealthcheck {
            is_disabled: check.has_flag("disable") || words == ["NONE"],
            test,
            interval: read_duration(check, "interval"),
            timeout: read_duration(check, "timeout"),
            start_period: read_duration(check, "start_period"),
            start_interval: read_duration(check, "start_interval"),
            retries: check.get_string("retries"),
        }
    }
}

pub(super) fn read_duration(item: &ComposeYamlNode, key: &str) -> Option<Checked<Duration>> {
    let value = item.get(key)?;
    let duration = value.text().and_then(duration::parse_compose);
    Some(duration.ok_or_else(|| value.warning(format!("{key} was ignored; write a duration such as 30s"))))
}
