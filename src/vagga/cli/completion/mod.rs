//! Shell completion: the candidates that `vagga _compgen` prints, and the scripts that call it.

#[cfg(test)]
mod tests;

use super::builtin::BuiltIn;
use super::commands;
use super::names;
use super::table::{Flag, Key, COMMANDS, CONTAINERS, GLOBAL, RUNNABLE, RUNNING, SUPERVISE};
use crate::cli::{Offer, Positional, Value};
use crate::vagga::config::{Config, MainCommand, SuperviseInfo};
use crate::vagga::docopt::Document;

/// Returns the completion script for `shell`, or `None` if the shell is not supported.
pub fn script(shell: &str) -> Option<&'static str> {
    match shell {
        "bash" => Some(include_str!("vagga.bash")),
        "zsh" => Some(include_str!("_vagga")),
        "fish" => Some(include_str!("vagga.fish")),
        _ => None,
    }
}

/// Returns the completions for the arguments `[--describe] WORD… -- CURRENT`, one per line. Each starts with
/// `CURRENT`.
///
/// With `--describe`, each candidate is followed by a tab and a one-line description.
pub fn candidates(config: &Config, args: &[String]) -> String {
    match args {
        [first, args @ ..] if first == "--describe" => {
            let (words, _) = split(args);
            let line = |name: String| {
                let about = description(config, words, &name);
                format!("{name}\t{}\n", about.replace(['\t', '\n'], " "))
            };
            found(config, args).into_iter().map(line).collect()
        }
        args => found(config, args).into_iter().map(|c| c + "\n").collect(),
    }
}

fn found(config: &Config, args: &[String]) -> Vec<String> {
    let (words, current) = split(args);
    let found = Completion { config, current }.after(words);
    let mut shown: Vec<String> = Vec::new();
    for candidate in found {
        if candidate.starts_with(current) && !shown.contains(&candidate) {
            shown.push(candidate);
        }
    }
    shown
}

/// Returns a one-line description of the candidate `name`, or an empty string if there is none.
fn description(config: &Config, words: &[String], name: &str) -> String {
    let builtin = words.iter().find_map(|word| BuiltIn::find(word));
    let own = builtin.map_or(&[][..], |b| b.flags);
    let flag = |flags: &[Flag]| flags.iter().find(|f| f.names.contains(&name)).map(|f| f.help);
    if let Some(help) = [own, SUPERVISE, GLOBAL].into_iter().find_map(flag) {
        return help.to_string();
    }
    if let Some(builtin) = BuiltIn::find(name) {
        return builtin.about.to_string();
    }
    let takes_container = |p: &Positional| matches!(p.offer, CONTAINERS | RUNNABLE);
    if builtin.is_some_and(|b| b.positionals.iter().any(takes_container)) {
        return if config.containers.contains_key(name) {
            "container"
        } else {
            ""
        }
        .to_string();
    }
    let Some((_, command)) = config.command(name) else {
        return String::new();
    };
    let text = command.common().description.as_deref().unwrap_or_default();
    text.lines().next().unwrap_or_default().to_string()
}

/// Splits the arguments into the completed words and the word being typed, which may itself be `--`.
fn split(args: &[String]) -> (&[String], &str) {
    match args {
        [words @ .., dashes, current] if dashes == "--" => (words, current),
        [words @ .., dashes] if dashes == "--" => (words, ""),
        words => (words, ""),
    }
}

/// The state of scanning the options typed so far.
struct Scan<'a> {
    /// The options that have already been typed.
    given: Vec<Key>,
    /// The option whose values are being typed.
    open: Option<&'a Flag>,
    /// The values typed so far for `open_flag`.
    values: Vec<&'a str>,
}

impl<'a> Scan<'a> {
    fn new() -> Scan<'a> {
        Scan {
            given: Vec::new(),
            open: None,
            values: Vec::new(),
        }
    }

    /// Consumes `word` and returns true if it is an option or an option's value.
    fn take(&mut self, flags: &'a [Flag], word: &'a str) -> bool {
        if let Some(flag) = self.open {
            let single = matches!(flag.value, Value::One(_));
            if single || !word.starts_with('-') {
                self.values.push(word);
                self.open = (!single).then_some(flag);
                return true;
            }
            self.open = None;
        }
        if !word.starts_with('-') {
            return false;
        }
        let name = word.split('=').next().unwrap_or(word);
        let attached = |f: &&Flag| {
            let short = f.names.iter().find(|n| !n.starts_with("--"));
            f.value != Value::Flag && short.is_some_and(|n| word.starts_with(n))
        };
        let exact = flags.iter().find(|f| f.names.contains(&name));
        if let Some(flag) = exact.or_else(|| flags.iter().find(attached)) {
            self.given.push(flag.key);
            self.values.clear();
            let waits = flag.value != Value::Flag && flag.names.contains(&word);
            self.open = waits.then_some(flag);
        }
        true
    }

    /// Returns true if the next word is the single value of an option. Such values cannot be completed.
    fn wants_value(&self) -> bool {
        matches!(
            self.open,
            Some(Flag {
                value: Value::One(_),
                ..
            })
        )
    }
}

struct Completion<'a> {
    config: &'a Config,
    current: &'a str,
}

impl<'a> Completion<'a> {
    /// Returns the candidates that may follow `words`. The caller must still filter them by the current word.
    fn after(&self, words: &'a [String]) -> Vec<String> {
        let mut scan = Scan::new();
        let mut rest = words.iter().map(String::as_str);
        while let Some(word) = rest.next() {
            if scan.take(GLOBAL, word) {
                continue;
            }
            if let Some(builtin) = BuiltIn::find(word) {
                return self.of_builtin(builtin, rest);
            }
            if let Some((name, command)) = self.config.command(word) {
                return self.of_command(name, command, rest);
            }
        }
        if scan.wants_value() {
            return Vec::new();
        }
        let mut found = self.commands();
        if scan.open.is_none() && self.current.starts_with('_') {
            found.extend(self.builtins());
        }
        if self.current.starts_with('-') {
            found.extend(self.flags(GLOBAL, &scan.given));
        }
        found
    }

    /// Returns the names of all project commands. Includes aliases once the user has typed a prefix.
    fn commands(&self) -> Vec<String> {
        let mut found: Vec<String> = self.config.commands.keys().cloned().collect();
        if !self.current.is_empty() {
            for (name, command) in &self.config.commands {
                let aliases = names::visible_aliases(self.config, name, command);
                found.extend(aliases.into_iter().map(String::from));
            }
        }
        found
    }

    fn builtins(&self) -> Vec<String> {
        let bare = self.current == "_";
        let offered = commands::ALL.iter().filter(|b| b.offered || !bare);
        offered.map(|b| b.name.to_string()).collect()
    }

    /// Returns the names of the options that can still be used. If only dashes or nothing has been typed,
    /// returns only the names that every vagga version supports.
    fn flags(&self, flags: &[Flag], given: &[Key]) -> Vec<String> {
        let bare = matches!(self.current, "" | "-" | "--");
        let mut found = Vec::new();
        for flag in flags.iter().filter(|f| f.repeat || !given.contains(&f.key)) {
            let shown = if bare { flag.offered } else { flag.names.len() };
            found.extend(flag.names.iter().take(shown).map(ToString::to_string));
        }
        if !bare {
            found.push("--help".to_string());
        }
        found
    }

    fn of_builtin(&self, builtin: &'a BuiltIn, words: impl Iterator<Item = &'a str>) -> Vec<String> {
        let mut scan = Scan::new();
        let mut positionals = 0;
        for word in words {
            let literal = builtin.stops && positionals > 0;
            if literal || !scan.take(builtin.flags, word) {
                positionals += 1;
            }
        }
        let literal = builtin.stops && positionals > 0;
        if scan.wants_value() {
            Vec::new()
        } else if self.current.starts_with('-') && !literal && !builtin.lenient {
            self.flags(builtin.flags, &scan.given)
        } else {
            builtin
                .positionals
                .get(positionals)
                .map_or_else(Vec::new, |p| self.positional(p))
        }
    }

    fn positional(&self, positional: &Positional) -> Vec<String> {
        let containers = self.config.containers.iter();
        match positional.offer {
            CONTAINERS => containers.map(|(n, _)| n.clone()).collect(),
            RUNNABLE => {
                let runnable = containers.filter(|(_, c)| !c.is_data_container());
                runnable.map(|(n, _)| n.clone()).collect()
            }
            Offer::Words(words) => words.iter().map(ToString::to_string).collect(),
            RUNNING => {
                let mut found = Vec::new();
                for (name, command) in &self.config.commands {
                    found.push(name.clone());
                    if let MainCommand::Supervise(group) = command {
                        found.extend(group.children.keys().cloned());
                    }
                }
                found
            }
            COMMANDS => {
                let mut found = self.commands();
                if self.current.starts_with('_') {
                    found.extend(self.builtins());
                }
                found
            }
            _ => Vec::new(),
        }
    }

    fn of_command(
        &self,
        name: &str,
        command: &'a MainCommand,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        // Invalid `options` text yields no candidates. The error is reported when the command runs.
        let own = Document::of(name, command)
            .ok()
            .flatten()
            .map(|d| d.option_names());
        match (command, own) {
            (MainCommand::Supervise(group), own) => self.of_group(group, own, words),
            (_, Some(options)) if self.current.starts_with('-') => options,
            _ => Vec::new(),
        }
    }

    fn of_group(
        &self,
        group: &SuperviseInfo,
        own: Option<Vec<String>>,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        let mut scan = Scan::new();
        words.for_each(|word| {
            scan.take(SUPERVISE, word);
        });
        let mut found = Vec::new();
        if scan.open.is_some() {
            for (name, child) in &group.children {
                let tags = child.info().common.tags.iter();
                let unused = [name]
                    .into_iter()
                    .chain(tags)
                    .filter(|w| !scan.values.contains(&w.as_str()));
                found.extend(unused.cloned());
            }
            if !self.current.starts_with('-') {
                return found;
            }
        }
        match own {
            Some(options) => found.extend(options),
            None => {
                let once = SUPERVISE.iter().filter(|f| !scan.given.contains(&f.key)).copied();
                found.extend(self.flags(&once.collect::<Vec<Flag>>(), &[]));
            }
        }
        found
    }
}
