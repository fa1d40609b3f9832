//! Loads and validates `alerts.yaml` in the configuration directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use common::config::YamlDocument;
use common::config::keys::{HasConfigSchema, keys};
use common::config::schema::{ConfigKeyDefault, ConfigValueSchema};
use common::config::suggest::closest;
use serde_derive::{Deserialize, Serialize};

use super::{MonitoringAlert, built_in};

pub const FILE_NAME: &str = "alerts.yaml";
const DURATION: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 0,
    max: 40 * 86_400_000,
};

keys! {
    /// Alert rules and the notification command.
    #[implement(Default)]
    pub struct AlertsConfig {
        /// Shell command to run when an alert fires or is resolved.
        run: Option<String>,
        /// Interval at which a firing alert is sent again. 0 sends it only once.
        repeat: u64 as DURATION = 0,
        /// Alert rules, by name.
        rules: BTreeMap<String, AlertRule>,
        /// Enable the built-in alerts, such as crash loops and full disks.
        built_in: bool = true,
        /// Alerts to suppress. Each entry names a `rule`, and may list labels that the alert must also match.
        ignore: Vec<BTreeMap<String, String>>,
    }
}

impl AlertsConfig {
    /// Returns true if `alert` is enabled and not listed as ignored in `alerts.yaml`. A built-in alert is
    /// disabled if the file defines a rule with the same name.
    pub fn is_enabled(&self, alert: &MonitoringAlert) -> bool {
        let is_configured = self.rules.contains_key(&alert.rule);
        let label_matches = |(name, value): (&String, &String)| alert.has_label(name, value);
        let is_ignored = self.ignore.iter().any(|entry| entry.iter().all(label_matches));
        !is_ignored
            && if alert.is_built_in {
                self.built_in && !is_configured
            } else {
                is_configured
            }
    }
}

keys! {
    /// A condition on a metric that fires an alert.
    pub struct AlertRule {
        /// Metric to check. For a counter, the rule checks its rate per second.
        metric: String,
        /// Check `metric` as a percentage of this metric.
        of: Option<String>,
        /// Check only the series that have these labels.
        with: BTreeMap<String, String>,
        /// Fire when the value is above this threshold.
        above: Option<AlertThreshold>,
        /// Fire when the value is below this threshold.
        below: Option<AlertThreshold>,
        /// Fire when no series matches.
        missing: bool,
        /// How long the condition must hold before the alert fires.
        after: u64 as DURATION = 0,
        /// Severity of the alert: `warning` or `critical`.
        severity: AlertSeverity,
    }
}

/// The severity of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AlertSeverity {
    /// The lower severity. Corresponds to exit code 1 of a Nagios-style check.
    Warning,
    /// The higher severity. Corresponds to exit code 2 of a Nagios-style check.
    Critical,
}

impl AlertSeverity {
    /// Returns the severity as it is spelled in `alerts.yaml`.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertSeverity::Warning => "warning",
            AlertSeverity::Critical => "critical",
        }
    }
}

impl HasConfigSchema for AlertSeverity {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["warning", "critical"]);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Text("critical");
}

/// The `above` or `below` threshold of an alert rule.
///
/// Text that is not a valid threshold is parsed as NaN. The `decode` function rejects the NaN later, because
/// it can name the affected rule in its error message.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct AlertThreshold(pub f64);

impl HasConfigSchema for AlertThreshold {
    const KIND: ConfigValueSchema = ConfigValueSchema::Text;
}

impl From<String> for AlertThreshold {
    fn from(text: String) -> AlertThreshold {
        AlertThreshold(text.parse().unwrap_or(f64::NAN))
    }
}

/// Loads the alert configuration from `dir`, or returns the defaults if the file does not exist. The error is
/// a message for the log.
pub fn load(dir: &Path) -> Result<AlertsConfig, String> {
    // A dangling symlink or an inaccessible directory is an error and must not be treated as a missing file.
    let exists = |path: &PathBuf| {
        !path
            .symlink_metadata()
            .is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    match [FILE_NAME, "alerts.yml"]
        .map(|name| dir.join(name))
        .into_iter()
        .find(exists)
    {
        Some(path) => decode(&path.display().to_string(), YamlDocument::read(&path)),
        None => Ok(AlertsConfig::default()),
    }
}

/// Decodes and validates an alert configuration. `name` identifies the file in error messages.
pub fn decode(name: &str, file: YamlDocument) -> Result<AlertsConfig, String> {
    let config: AlertsConfig = file.decode(&AlertsConfig::KIND).map_err(|e| e.first_line())?;
    for entry in &config.ignore {
        let rule = entry.get("rule").ok_or(format!(
            "{name}: each entry of `ignore` needs `rule`, the name of the alert rule to \
                ignore, such as `rule: disk-full`"
        ))?;
        let known = || {
            config
                .rules
                .keys()
                .map(String::as_str)
                .chain(built_in::RULE_NAMES)
        };
        if !known().any(|known| known == rule) {
            let hint =
                closest(rule, known()).map_or(String::new(), |near| format!(" (did you mean {near}?)"));
            return Err(format!(
                "{name}: `ignore` names the unknown rule {}{hint}",
                rule.escape_debug()
            ));
        }
    }
    for (rule_name, rule) in &config.rules {
        let problem = match (rule.above, rule.below) {
            (None, None) if !rule.missing => " needs `above` or `below`, or `missing`",
            (above, below) if above.iter().chain(&below).any(|limit| !limit.0.is_finite()) => {
                ": `above` and `below` must be numbers without a unit, such as 0.5 or 2e9; with `of`, they are percentages"
            }
            _ => continue,
        };
        return Err(format!("{name}: rule {}{problem}", rule_name.escape_debug()));
    }
    Ok(config)
}
