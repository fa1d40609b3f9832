//! What is wrong: [`built_in`] knows what is wrong on every machine, [`rules`] what an operator has written down, and [`commands`]
//! tells the operator.
//!
//! | it is | right | right for long enough | wrong | wrong for long enough |
//! |---|---|---|---|---|
//! | quiet | | | waits | begins |
//! | waiting | is forgotten | | | begins |
//! | on | | ends | | |
//!
//! A program that has ended is not right again: its alert stays for a day, until another process says of the same thing that it is
//! right.

pub mod built_in;
mod commands;
pub mod config;
mod machines;
#[cfg(test)]
mod ordinary_day;
mod rules;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_derive::Serialize;

use super::events::Event;
use super::gossip::Change;
use super::history::{History, Key};
use crate::cluster::Now;
use built_in::{BuiltIn, Facts};
use commands::Commands;
use config::{Config, Severity};
use machines::Machines;
pub use rules::Unmatched;

/// Time between two looks at the rules, which goes through all series, milliseconds.
const PAUSE: u64 = 10_000;
/// How long alerts of programs that have ended stay, milliseconds.
const KEPT: u64 = 86_400_000;

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Alert {
    /// Name of the rule.
    pub rule: String,
    /// Which series, disk, service or machine.
    pub key: Key,
    pub severity: Severity,
    /// The number, a second or in percent where the rule says so.
    pub value: f64,
    /// In words.
    pub text: String,
    /// It comes from no rule of `alerts.yaml`.
    pub is_built_in: bool,
    /// There is no series for the rule: `key` is what it asks for.
    pub is_missing: bool,
    /// Long enough.
    pub is_on: bool,
    /// Since when, by the steady clock.
    #[serde(skip)]
    pub since: u64,
    /// When it was wrong last.
    #[serde(skip)]
    seen: u64,
    /// How long it has to be wrong to begin, and right to end, milliseconds.
    #[serde(skip)]
    after: u64,
    #[serde(skip)]
    calm: u64,
    /// Only a program can tell that it is over: what that has to speak of.
    #[serde(skip)]
    program: Option<Key>,
}

impl Alert {
    fn new(rule: &str, key: Key, severity: Severity, value: f64, text: String) -> Alert {
        Alert {
            rule: rule.into(),
            key,
            severity,
            value,
            text,
            is_built_in: false,
            is_missing: false,
            is_on: false,
            since: 0,
            seen: 0,
            after: 0,
            calm: 0,
            program: None,
        }
    }

    /// What is wrong, for a reader who sees nothing else of it.
    pub fn headline(&self) -> String {
        match self.is_built_in {
            true => self.text.clone(),
            false => format!("{}: {}", self.rule, self.text),
        }
    }

    /// For the log, and for the command.
    fn sentence(&self) -> String {
        match self.is_on {
            true => format!("alert {} is firing: {}", self.rule, self.text),
            false => format!("alert {} is resolved: {}", self.rule, rules::names(&self.key)),
        }
    }
}

/// What one look has found.
#[derive(Debug, Default)]
struct Findings {
    wrong: Vec<Alert>,
    /// By rules: what programs have spoken of, be it wrong or right.
    known: BTreeSet<(String, Key)>,
}

/// Alerts that are on or wait, by rule and key.
#[derive(Debug, Default)]
struct Open(BTreeMap<(String, Key), Alert>);

impl Open {
    /// Returns alerts that have begun or become worse (`is_on`), or ended. `is_wanted`: the configuration still has it.
    fn update(&mut self, found: Findings, is_wanted: impl Fn(&Alert) -> bool, now: u64) -> Vec<Alert> {
        let Findings { wrong, mut known } = found;
        let (mut before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for mut alert in wrong.into_iter().filter(&is_wanted) {
            let id = (alert.rule.clone(), alert.key.clone());
            let former = before.remove(&id);
            (alert.since, alert.seen) = (former.as_ref().map_or(now, |former| former.since), now);
            let told = former.filter(|former| former.is_on).map(|former| former.severity);
            alert.is_on = told.is_some() || now - alert.since >= alert.after;
            // A number that swings around the second limit is told once.
            if alert.is_built_in {
                alert.severity = alert.severity.max(told.unwrap_or(alert.severity));
            }
            if alert.is_on && told < Some(alert.severity) {
                changes.push(alert.clone());
            }
            self.0.insert(id, alert);
        }
        for (id, alert) in before.into_iter().filter(|(_, alert)| alert.is_on) {
            // Of several processes of a program that have all ended one stands for the others.
            let program = alert.program.clone();
            let is_unknown = program.is_some_and(|program| known.insert((alert.rule.clone(), program)));
            let stays = if is_unknown { KEPT } else { alert.calm };
            if is_wanted(&alert) && now < alert.seen + stays {
                self.0.insert(id, alert);
            } else {
                changes.push(Alert {
                    is_on: false,
                    ..alert
                });
            }
        }
        changes
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Alerts {
    config: Config,
    /// The file was refused when it was read last.
    is_refused: bool,
    built_in: BuiltIn,
    of_built_in: Open,
    of_rules: Open,
    machines: Machines,
    commands: Commands,
    /// When the rules are looked at; 0: they are new.
    next: u64,
    /// How many of its own have begun, become worse or ended.
    changes: u64,
    /// For the log.
    remarks: Vec<String>,
}

impl Alerts {
    /// Reads the rules. If they are wrong, those before stay in force; the text is for the log.
    pub fn load(&mut self, folder: &Path) -> Option<String> {
        self.next = 0;
        let loaded = config::load(folder);
        self.is_refused = loaded.is_err();
        match loaded {
            Ok(config) => self.config = config,
            Err(why) => return Some(format!("{why}; {} alert rules are active", self.rules())),
        }
        None
    }

    /// How many rules `alerts.yaml` has.
    pub fn rules(&self) -> usize {
        self.config.rules.len()
    }

    /// Those of them that have nothing to look at.
    pub fn unmatched(&self, history: &History) -> Vec<Unmatched> {
        rules::unmatched(&self.config.rules, history)
    }

    /// All that is wrong, and what may become so.
    pub fn iter(&self) -> impl Iterator<Item = &Alert> {
        let machines = self.machines.iter().filter(|alert| self.config.wants(alert));
        machines.chain(self.own())
    }

    /// The same of this machine alone.
    pub fn own(&self) -> impl Iterator<Item = &Alert> {
        self.of_built_in.0.values().chain(self.of_rules.0.values())
    }

    /// Takes what has become of other machines. `speaks`: whether this one tells what all see.
    pub fn hear(&mut self, changes: &[(String, Change)], speaks: impl Fn() -> bool, now: Now) {
        for alert in self.machines.update(changes, speaks, now.steady) {
            if let Some(command) = self.config.run.as_ref().filter(|_| self.config.wants(&alert)) {
                self.commands.push(command, &alert, alert.text.clone());
            }
        }
    }

    /// Forgets a machine that was silent before this agent began, which knows nothing else of it. False: there is none of that name.
    pub fn forget_machine(&mut self, name: &str) -> bool {
        self.machines.forget(name)
    }

    /// Looks at this machine after a scan, and lets the command of the operator run. Returns what has begun or ended.
    pub fn turn(&mut self, facts: &Facts<'_>, now: Now) -> Vec<Event> {
        let mut events = Vec::new();
        for alert in self.check(facts, now) {
            self.changes += 1;
            let text = alert.sentence();
            if let Some(command) = &self.config.run {
                self.commands.push(command, &alert, text.clone());
            }
            events.push(Event {
                time: now.wall,
                subject: alert.rule,
                is_wrong: alert.is_on,
                text,
            });
        }
        self.remarks.extend(self.commands.turn(now.steady));
        events
    }

    /// Lines for the log since the last time.
    pub fn remarks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.remarks)
    }

    /// Returns alerts that have begun (`is_on`) or ended.
    fn check(&mut self, facts: &Facts<'_>, now: Now) -> Vec<Alert> {
        let config = &self.config;
        let is_wanted = |alert: &Alert| config.wants(alert);
        let mut found = self.built_in.find(facts, now);
        found
            .wrong
            .extend(self.is_refused.then(|| built_in::refused(config.rules.len())));
        let mut changes = self.of_built_in.update(found, is_wanted, now.steady);
        if now.steady < self.next {
            return changes;
        }
        if self.next == 0 {
            let line = |one: Unmatched| format!("{}: rule {}: {}", config::FILE, one.rule, one.text);
            let unmatched = rules::unmatched(&config.rules, facts.history);
            self.remarks.extend(unmatched.into_iter().map(line));
        }
        self.next = now.steady + PAUSE;
        let found = match config.rules.is_empty() {
            true => Findings::default(),
            false => rules::find(&config.rules, facts.history, now),
        };
        changes.extend(self.of_rules.update(found, is_wanted, now.steady));
        changes
    }
}

/// With the digits that say something to a reader.
fn rounded(value: f64) -> String {
    let text = format!("{value:.3e}");
    match value.abs() < 1000.0 {
        true => text.parse().unwrap_or(value).to_string(),
        false => format!("{value:.0}"),
    }
}
