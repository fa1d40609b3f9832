//! Shell completion: the candidates that `vagga _compgen` prints, and the scripts that call it.

#[cfg(test)]
mod tests;

use common::cli::{OptionValueKind, PositionalArg, ShellCompletionKind};

use super::builtin::BuiltinCommand;
use super::commands::{self, application::WITH_ON};
use super::names;
use super::table::{
    VaggaCliOptionId, VaggaCliOptionSpec, COMMANDS, CONTAINERS, GLOBAL, KEEP_RUNNING, ON, RUNNABLE, RUNNING,
    SUPERVISE,
};
use crate::application::deploy_file::application_names;
use crate::config::{ProjectCommandConfig, ProjectConfig, ServiceGroupConfig, VaggaProject};
use crate::docopt::DocoptSpec;

/// Returns the completion script for `shell`, or `None` if the shell is not supported.
pub fn script(shell: &str) -> Option<&'static str> {
    match shell {
        "bash" => Some(include_str!("vagga.bash")),
        "zsh" => Some(include_str!("_vagga")),
        "fish" => Some(include_str!("vagga.fish")),
        _ => None,
    }
}

/// Returns the completion candidates, one per line. `args` has the form `[--describe] WORD… -- CURRENT`,
/// where `CURRENT` is the word being typed. Every candidate starts with `CURRENT`.
///
/// With `--describe`, each candidate is followed by a tab and a one-line description.
pub fn candidates(config: &ProjectConfig, args: &[String]) -> String {
    match args {
        [first, args @ ..] if first == "--describe" => {
            let (words, _) = split(args);
            let line = |name: String| {
                let summary = description(config, words, &name);
                format!("{name}\t{}\n", summary.replace(['\t', '\n'], " "))
            };
            matching_candidates(config, args).into_iter().map(line).collect()
        }
        args => matching_candidates(config, args)
            .into_iter()
            .map(|c| c + "\n")
            .collect(),
    }
}

/// Returns the project's applications, one per line, if the word being typed is the value of `--on`.
pub fn application_candidates(project: &VaggaProject, args: &[String]) -> Option<String> {
    let (words, current) = split(args);
    let mut scan = CompletionOptionScanner::new();
    let is_global = words.iter().all(|word| scan.consume(GLOBAL, word));
    (is_global && scan.open_flag?.key == ON.key).then(|| {
        let names = application_names(project).into_iter();
        names
            .filter(|name| name.starts_with(current))
            .map(|name| name + "\n")
            .collect()
    })
}

fn matching_candidates(config: &ProjectConfig, args: &[String]) -> Vec<String> {
    let (words, current) = split(args);
    let all_candidates = CommandLineCompleter { config, current }.candidates_after(words);
    let mut unique: Vec<String> = Vec::new();
    for candidate in all_candidates {
        if candidate.starts_with(current) && !unique.contains(&candidate) {
            unique.push(candidate);
        }
    }
    unique
}

/// Returns a one-line description of the candidate `name`, or an empty string if there is none.
fn description(config: &ProjectConfig, words: &[String], name: &str) -> String {
    let builtin = words.iter().find_map(|word| BuiltinCommand::find(word));
    let builtin_flags = builtin.map_or(&[][..], |b| b.flags);
    let flag = |flags: &[VaggaCliOptionSpec]| flags.iter().find(|f| f.names.contains(&name)).map(|f| f.help);
    if let Some(help) = [builtin_flags, KEEP_RUNNING, GLOBAL].into_iter().find_map(flag) {
        return help.to_string();
    }
    if let Some(builtin) = BuiltinCommand::find(name) {
        return builtin.about.to_string();
    }
    let takes_container = |p: &PositionalArg| matches!(p.completion, CONTAINERS | RUNNABLE);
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

/// Tracks the options that have already been typed on the command line that is being completed.
struct CompletionOptionScanner<'a> {
    /// The options that have already been typed.
    seen_flags: Vec<VaggaCliOptionId>,
    /// The option whose values are being typed.
    open_flag: Option<&'a VaggaCliOptionSpec>,
    /// The values typed so far for `open_flag`.
    values: Vec<&'a str>,
}

impl<'a> CompletionOptionScanner<'a> {
    fn new() -> CompletionOptionScanner<'a> {
        CompletionOptionScanner {
            seen_flags: Vec::new(),
            open_flag: None,
            values: Vec::new(),
        }
    }

    /// Consumes `word` and returns true if it is an option or an option's value.
    fn consume(&mut self, flags: &'a [VaggaCliOptionSpec], word: &'a str) -> bool {
        if let Some(flag) = self.open_flag {
            let single = matches!(flag.value, OptionValueKind::One(_));
            if single || !word.starts_with('-') {
                self.values.push(word);
                self.open_flag = (!single).then_some(flag);
                return true;
            }
            self.open_flag = None;
        }
        if !word.starts_with('-') {
            return false;
        }
        let name = word.split('=').next().unwrap_or(word);
        let attached = |f: &&VaggaCliOptionSpec| {
            let short = f.names.iter().find(|n| !n.starts_with("--"));
            f.value != OptionValueKind::Flag && short.is_some_and(|n| word.starts_with(n))
        };
        let exact = flags.iter().find(|f| f.names.contains(&name));
        if let Some(flag) = exact.or_else(|| flags.iter().find(attached)) {
            self.seen_flags.push(flag.key);
            self.values.clear();
            let awaits_value = flag.value != OptionValueKind::Flag && flag.names.contains(&word);
            self.open_flag = awaits_value.then_some(flag);
        }
        true
    }

    /// Returns true if the next word is the value of an option that takes exactly one value. Shell completion
    /// offers no candidates for such values.
    fn expects_single_value(&self) -> bool {
        matches!(
            self.open_flag,
            Some(VaggaCliOptionSpec {
                value: OptionValueKind::One(_),
                ..
            })
        )
    }
}

struct CommandLineCompleter<'a> {
    config: &'a ProjectConfig,
    current: &'a str,
}

impl<'a> CommandLineCompleter<'a> {
    /// Returns the completion candidates that may follow `words`. The caller must still filter them by the
    /// prefix that the user is typing.
    fn candidates_after(&self, words: &'a [String]) -> Vec<String> {
        let mut scan = CompletionOptionScanner::new();
        let mut rest = words.iter().map(String::as_str);
        while let Some(word) = rest.next() {
            if scan.consume(GLOBAL, word) {
                continue;
            }
            let remote = WITH_ON
                .iter()
                .find(|b| b.name == word && scan.seen_flags.contains(&ON.key));
            if let Some(builtin) = remote.or(BuiltinCommand::find(word)) {
                return self.complete_builtin(builtin, rest);
            }
            if let Some((name, command)) = self.config.command(word) {
                return self.complete_command(name, command, rest);
            }
        }
        if scan.expects_single_value() {
            return Vec::new();
        }
        let mut matches = self.commands();
        if scan.seen_flags.contains(&ON.key) {
            matches.extend(WITH_ON.iter().map(|builtin| builtin.name.to_string()));
        } else if scan.open_flag.is_none() && self.current.starts_with('_') {
            matches.extend(self.builtins());
        }
        if self.current.starts_with('-') {
            matches.extend(self.flags(GLOBAL, &scan.seen_flags));
        }
        matches
    }

    /// Returns the names of all project commands. Includes aliases once the user has typed a prefix.
    fn commands(&self) -> Vec<String> {
        let mut matches: Vec<String> = self.config.commands.keys().cloned().collect();
        if !self.current.is_empty() {
            for (name, command) in &self.config.commands {
                let aliases = names::visible_aliases(self.config, name, command);
                matches.extend(aliases.into_iter().map(String::from));
            }
        }
        matches
    }

    fn builtins(&self) -> Vec<String> {
        let bare = self.current == "_";
        let offered = commands::ALL.iter().filter(|b| b.is_common || !bare);
        offered.map(|b| b.name.to_string()).collect()
    }

    /// Returns the names of the options in `flags` that can still be used. An option can have several names.
    /// If the word being typed is empty, `-` or `--`, only each option's `suggested_names` are returned,
    /// which every vagga version supports.
    fn flags(&self, flags: &[VaggaCliOptionSpec], seen_flags: &[VaggaCliOptionId]) -> Vec<String> {
        let bare = matches!(self.current, "" | "-" | "--");
        let mut matches = Vec::new();
        for flag in flags.iter().filter(|f| f.repeat || !seen_flags.contains(&f.key)) {
            let shown = if bare {
                flag.suggested_names
            } else {
                flag.names.len()
            };
            matches.extend(flag.names.iter().take(shown).map(ToString::to_string));
        }
        if !bare {
            matches.push("--help".to_string());
        }
        matches
    }

    fn complete_builtin(
        &self,
        builtin: &'a BuiltinCommand,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        let mut scan = CompletionOptionScanner::new();
        let mut positionals = 0;
        for word in words {
            let literal = builtin.stops_at_positional && positionals > 0;
            if literal || !scan.consume(builtin.flags, word) {
                positionals += 1;
            }
        }
        let literal = builtin.stops_at_positional && positionals > 0;
        if scan.expects_single_value() {
            Vec::new()
        } else if self.current.starts_with('-') && !literal && !builtin.ignores_arguments {
            self.flags(builtin.flags, &scan.seen_flags)
        } else {
            builtin
                .positionals
                .get(positionals)
                .map_or_else(Vec::new, |p| self.positional(p))
        }
    }

    fn positional(&self, positional: &PositionalArg) -> Vec<String> {
        let containers = self.config.containers.iter();
        match positional.completion {
            CONTAINERS => containers.map(|(n, _)| n.clone()).collect(),
            RUNNABLE => {
                let runnable = containers.filter(|(_, c)| !c.is_data_container());
                runnable.map(|(n, _)| n.clone()).collect()
            }
            ShellCompletionKind::Words(words) => words.iter().map(ToString::to_string).collect(),
            RUNNING => {
                let mut matches = Vec::new();
                for (name, command) in &self.config.commands {
                    matches.push(name.clone());
                    if let ProjectCommandConfig::Supervise(group) = command {
                        matches.extend(group.children.keys().cloned());
                    }
                }
                matches
            }
            COMMANDS => {
                let mut matches = self.commands();
                if self.current.starts_with('_') {
                    matches.extend(self.builtins());
                }
                matches
            }
            _ => Vec::new(),
        }
    }

    fn complete_command(
        &self,
        name: &str,
        command: &'a ProjectCommandConfig,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        // If the docopt text in the command's `options` key is invalid, offer no candidates. The error is
        // reported when the command runs.
        let docopt_options = DocoptSpec::for_command(name, command)
            .ok()
            .flatten()
            .map(|d| d.option_names());
        match (command, docopt_options) {
            (ProjectCommandConfig::Supervise(group), docopt_options) => {
                self.complete_group(group, docopt_options, words)
            }
            (_, Some(options)) if self.current.starts_with('-') => options,
            _ => Vec::new(),
        }
    }

    fn complete_group(
        &self,
        group: &ServiceGroupConfig,
        docopt_options: Option<Vec<String>>,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        let mut scan = CompletionOptionScanner::new();
        let takes_services = group.keeps_running() && docopt_options.is_none();
        let flags = if takes_services { KEEP_RUNNING } else { SUPERVISE };
        words.for_each(|word| {
            scan.consume(flags, word);
        });
        let mut matches = Vec::new();
        if scan.open_flag.is_some() || takes_services {
            for (name, child) in &group.children {
                let tags = child.info().common.tags.iter();
                let unused = [name]
                    .into_iter()
                    .chain(tags)
                    .filter(|w| !scan.values.contains(&w.as_str()));
                matches.extend(unused.cloned());
            }
            if !self.current.starts_with('-') {
                return matches;
            }
        }
        match docopt_options {
            Some(options) => matches.extend(options),
            None => {
                let unused_flags = flags
                    .iter()
                    .filter(|f| !scan.seen_flags.contains(&f.key))
                    .copied();
                matches.extend(self.flags(&unused_flags.collect::<Vec<VaggaCliOptionSpec>>(), &[]));
            }
        }
        matches
    }
}
