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
            true => format!("Alert {}: {}", self.rule, self.text),
            false => format!("Alert {} has ended: {}", self.rule, rules::names(&self.key)),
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
    built_in: BuiltIn,
    of_built_in: Open,
    of_rules: Open,
    machines: Machines,
    commands: Commands,
    /// When the rules are looked at; 0: they are new.
    next: u64,
    /// For the log.
    remarks: Vec<String>,
}

impl Alerts {
    /// Reads the rules. If they are wrong, those before stay in force; the text is for the log.
    pub fn load(&mut self, folder: &Path) -> Option<String> {
        self.next = 0;
        match config::load(folder) {
            Ok(config) => self.config = config,
            Err(why) => return Some(format!("{why}: {} rules are in force", self.rules())),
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

    /// Looks at this machine after a scan, and lets the command of the operator run. Returns what has begun or ended.
    pub fn turn(&mut self, facts: &Facts<'_>, now: Now) -> Vec<Event> {
        let mut events = Vec::new();
        for alert in self.check(facts, now) {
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
        let found = self.built_in.find(facts, now);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;
    use crate::sys::fs::tests::Temp;

    const RULES: &str = "
rules:
  disk-full: {metric: filesystem.available, of: filesystem.size, below: 10, after: 30s}
  errors: {metric: errors, with: {group: web}, above: 2.5, severity: warning}
";

    fn facts(history: &History) -> Facts<'_> {
        Facts {
            history,
            disks: &[],
            clock: None,
            runs: &|_| true,
        }
    }

    pub fn alerts(text: &str) -> (Alerts, Option<String>) {
        let dir = Temp::new();
        std::fs::write(dir.0.join(config::FILE), text).unwrap();
        let mut alerts = Alerts::default();
        let wrong = alerts.load(&dir.0);
        (alerts, wrong)
    }

    #[test]
    fn alerts_begin_after_their_time_and_end() {
        let (mut alerts, wrong) = alerts(RULES);
        assert_eq!((wrong, alerts.rules()), (None, 2));
        let mut history = History::new(LIMITS);
        let mut said = Vec::new();
        for pass in 0..100u64 {
            let now = Now {
                wall: 1_000_000 + pass * 2000,
                steady: pass * 2000,
            };
            history.begin(now.steady);
            // Two disks; only one becomes full, for a minute and a half.
            for (place, free) in [
                ("/", 500),
                ("/srv", if (20..65).contains(&pass) { 50 } else { 500 }),
            ] {
                let mut record = |metric, value| {
                    history.record(
                        &[("metric", metric), ("mountpoint", place)],
                        Value::Integer(value),
                    )
                };
                record("filesystem.available", free);
                record("filesystem.size", 1000);
            }
            // Three a second, of another group as many.
            for group in ["web", "mail"] {
                history.record(
                    &[("group", group), ("metric", "errors"), ("pid", "7")],
                    Value::Counter(pass * 6),
                );
            }
            for alert in alerts.check(&facts(&history), now) {
                let place = alert.key.get("mountpoint").or(alert.key.get("group")).unwrap();
                said.push(format!(
                    "{pass} {} {place} {} {}",
                    alert.rule, alert.is_on, alert.value
                ));
            }
        }
        assert_eq!(
            said,
            [
                "5 errors web true 3",
                "35 disk-full /srv true 5",
                "75 disk-full /srv false 5"
            ]
        );
        assert_eq!(
            alerts.iter().map(|alert| alert.severity).collect::<Vec<_>>(),
            [Severity::Warning]
        );
    }

    #[test]
    fn a_program_that_has_crashed_is_not_well() {
        let (mut alerts, _) = alerts("rules:\n  queue: {metric: queue, above: 100}\n");
        let mut history = History::new(LIMITS);
        let mut said = Vec::new();
        for pass in 0..60u64 {
            let now = Now {
                wall: 1_000_000 + pass * 2000,
                steady: pass * 2000,
            };
            history.begin(now.steady);
            // The first process ends while it is wrong; another one takes its place later, and is well.
            let number = match pass {
                0..20 => Some(("7", 500)),
                40.. => Some(("8", 5)),
                _ => None,
            };
            if let Some((pid, length)) = number {
                let key = [("group", "web"), ("metric", "queue"), ("pid", pid)];
                history.record(&key, Value::Integer(length));
            }
            let changes = alerts.check(&facts(&history), now).into_iter();
            said.extend(changes.map(|alert| (pass, alert.is_on)));
        }
        assert_eq!(said, [(0, true), (40, false)]);
    }

    #[test]
    fn a_number_that_swings_around_its_limit_is_told_once() {
        let (mut alerts, _) = alerts("rules:\n  hot: {metric: heat, above: 90, after: 1m}\n");
        let (mut history, mut said) = (History::new(LIMITS), Vec::new());
        for pass in 0..60u64 {
            let now = Now {
                wall: 1_000_000 + pass * 10_000,
                steady: pass * 10_000,
            };
            history.begin(now.steady);
            let is_hot = pass < 10 || pass < 40 && pass % 3 == 0;
            history.record(
                &[("metric", "heat")],
                Value::Float(if is_hot { 95.853486701 } else { 89.0 }),
            );
            let changes = alerts.check(&facts(&history), now);
            said.extend(changes.iter().map(|alert| format!("{pass} {}", alert.sentence())));
        }
        assert_eq!(
            said,
            [
                "6 Alert hot: metric=heat is 95.85",
                "45 Alert hot has ended: metric=heat"
            ]
        );
    }

    #[test]
    fn rules_without_a_series_are_told_at_the_first_look() {
        let (mut alerts, _) = alerts(
            "rules:
  a: {metric: filesystem.availabel, below: 1}
  b: {metric: queue, of: qeueu, above: 1}
  c: {metric: queue, with: {group: mail}, above: 1}
  d: {metric: raid.disks, below: 1}
  e: {metric: queue, with: {group: web}, above: 1}",
        );
        let mut history = History::new(LIMITS);
        history.begin(1);
        history.record(
            &[("group", "web"), ("metric", "queue"), ("pid", "7")],
            Value::Integer(0),
        );
        alerts.check(&facts(&history), Now { wall: 9, steady: 1 });
        let expected = [
            "a: there is no metric filesystem.availabel; did you mean filesystem.available?",
            "b: there is no metric qeueu; did you mean queue?",
            "c: no series of queue has group=mail",
            "d: nothing on this machine has the metric raid.disks so far",
        ];
        assert_eq!(
            alerts.remarks(),
            expected.map(|text| format!("alerts.yaml: rule {text}"))
        );
    }

    #[test]
    fn wrong_rules_are_told_with_their_place() {
        for (text, part) in [
            ("rules:\n  a: {metric: x}\n", "rule a needs `above`"),
            (
                "rules:\n  a: {metric: x, above: many}\n",
                "above and below are numbers",
            ),
            ("ignore: [{rule: disk-ful}]\n", "did you mean disk-full?"),
            ("ignore: [{mountpoint: /srv}]\n", "needs `rule`"),
            ("rules:\n  a: {metrik: x, above: 1}\n", "alerts.yaml:2:"),
        ] {
            let (alerts, wrong) = alerts(text);
            let wrong = wrong.unwrap();
            assert!(wrong.contains(part) && alerts.rules() == 0, "{wrong}");
        }
        assert_eq!(Alerts::default().load(Path::new("/nowhere")), None);
    }
}
