//! Loads and validates `alerts.yaml` in the configuration directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::{built_in, Alert};
use crate::config::keys::{keys, Typed};
use crate::config::schema::{Default, Kind};
use crate::config::suggest::closest;
use crate::config::Document;

pub const FILE: &str = "alerts.yaml";
const DURATION: Kind = Kind::Duration {
    min: 0,
    max: 40 * 86_400_000,
};

keys! {
    /// Alert rules and the notification command.
    pub struct Config {
        /// Shell command to run when an alert fires or is resolved.
        run: Option<String>,
        /// Alert rules, by name.
        rules: BTreeMap<String, Rule>,
        /// Enable the built-in alerts, such as crash loops and full disks.
        built_in: bool = true,
        /// Alerts to suppress. Each entry names a `rule`, and may list labels that the alert must also match.
        ignore: Vec<BTreeMap<String, String>>,
    }
}

impl std::default::Default for Config {
    fn default() -> Config {
        Config {
            run: None,
            rules: BTreeMap::new(),
            built_in: true,
            ignore: Vec::new(),
        }
    }
}

impl Config {
    /// Returns true if the configuration enables `alert` and does not ignore it. A configured rule replaces
    /// the built-in alert of the same name.
    pub fn wants(&self, alert: &Alert) -> bool {
        let is_written = self.rules.contains_key(&alert.rule);
        let fits = |(name, value): (&String, &String)| match name.as_str() {
            "rule" => alert.rule == *value,
            name => alert.key.get(name) == Some(value),
        };
        let is_ignored = self.ignore.iter().any(|entry| entry.iter().all(fits));
        !is_ignored
            && if alert.is_built_in {
                self.built_in && !is_written
            } else {
                is_written
            }
    }
}

keys! {
    /// A condition on a metric that fires an alert.
    pub struct Rule {
        /// Metric to check. For a counter, the rule checks its rate per second.
        metric: String,
        /// Check `metric` as a percentage of this metric.
        of: Option<String>,
        /// Check only the series that have these labels.
        with: BTreeMap<String, String>,
        /// Fire when the value is above this threshold.
        above: Option<Limit>,
        /// Fire when the value is below this threshold.
        below: Option<Limit>,
        /// Fire when no series matches.
        missing: bool,
        /// How long the condition must hold before the alert fires.
        after: u64 as DURATION = 0,
        /// Severity of the alert: `warning` or `critical`.
        severity: Severity,
    }
}

/// The severity of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Corresponds to exit code 1 of a monitoring check.
    Warning,
    /// Corresponds to exit code 2 of a monitoring check.
    Critical,
}

impl Severity {
    /// Returns the severity as it is spelled in `alerts.yaml`.
    pub fn word(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

impl Typed for Severity {
    const KIND: Kind = Kind::Choice(&["warning", "critical"]);
    const MISSING: Default = Default::Text("critical");
}

/// The `above` or `below` threshold of an alert rule.
///
/// Invalid text is parsed as NaN and rejected later by `decode`, which can name the rule in its error.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct Limit(pub f64);

impl Typed for Limit {
    const KIND: Kind = Kind::Text;
}

impl From<String> for Limit {
    fn from(text: String) -> Limit {
        Limit(text.parse().unwrap_or(f64::NAN))
    }
}

/// Loads the alert configuration from `dir`, or returns the defaults if the file does not exist. The error is
/// a message for the log.
pub fn load(folder: &Path) -> Result<Config, String> {
    // A dangling symlink or an inaccessible directory is an error and must not be treated as a missing file.
    let is_there = |path: &PathBuf| {
        !path
            .symlink_metadata()
            .is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    match [FILE, "alerts.yml"]
        .map(|name| folder.join(name))
        .into_iter()
        .find(is_there)
    {
        Some(path) => check(&path.display().to_string(), Document::read(&path)),
        None => Ok(Config::default()),
    }
}

/// Decodes and validates an alert configuration. `name` identifies the file in error messages.
pub fn check(name: &str, file: Document) -> Result<Config, String> {
    let config: Config = file.decode(&Config::KIND).map_err(|e| e.in_short())?;
    for entry in &config.ignore {
        let rule = entry
            .get("rule")
            .ok_or(format!("{name}: each entry of `ignore` needs `rule`"))?;
        let known = || config.rules.keys().map(String::as_str).chain(built_in::NAMES);
        if !known().any(|known| known == rule) {
            let hint =
                closest(rule, known()).map_or(String::new(), |near| format!(" (did you mean {near}?)"));
            return Err(format!(
                "{name}: `ignore` names the unknown rule {}{hint}",
                rule.escape_debug()
            ));
        }
    }
    for (called, rule) in &config.rules {
        let why = match (rule.above, rule.below) {
            (None, None) if !rule.missing => " needs `above` or `below`, or `missing`",
            (above, below) if above.iter().chain(&below).any(|limit| !limit.0.is_finite()) => {
                ": `above` and `below` must be numbers without a unit, such as 0.5 or 2e9; with `of`, they are percentages"
            }
            _ => continue,
        };
        return Err(format!("{name}: rule {}{why}", called.escape_debug()));
    }
    Ok(config)
}
