//! Shell completion: the candidates that `vagga _compgen` prints, and the scripts that call it.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use common::cli::{
    CliOption, CliOptions, OptionValueKind, PositionalArg, PositionalArgArity, ShellCompletionKind,
};

use super::builtin::BuiltinCommand;
use super::commands::application::{WITH_ON, project_applications};
use super::table::{
    COMMANDS, CONTAINERS, GlobalOptions, GroupOptions, KeepRunningOptions, RUNNABLE, RUNNING, SERVICES,
};
use super::{commands, help, names, project};
use crate::docopt::DocoptSpec;
use vagga_base::options::{FILE, ON, VaggaGlobalOptions};
use vagga_deploy::verwalter;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig, ServiceGroupConfig};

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
            matching_candidates(config, args, true)
                .into_iter()
                .map(line)
                .collect()
        }
        args => matching_candidates(config, args, false)
            .into_iter()
            .map(|c| c + "\n")
            .collect(),
    }
}

/// Like [`candidates`], but loads the project that the typed words select, and also completes the value of `--on`.
pub fn complete(args: &[String]) -> String {
    let (words, current) = split(args);
    let mut scan = CompletionOptionScanner::new();
    let mut globals = VaggaGlobalOptions::default();
    for word in words {
        if scan.open_flag.is_some_and(|flag| flag.key == FILE.key) {
            globals.compose_files.push(word.clone());
        }
        if !scan.consume(GlobalOptions::FLAGS, word) {
            break;
        }
    }
    if words.last().is_some_and(|word| word == "--on") {
        let mut names = BTreeSet::from_iter(project_applications(&globals).unwrap_or_default());
        names.extend(verwalter::known_applications());
        return names
            .into_iter()
            .filter(|name| name.starts_with(current))
            .map(|name| name + "\n")
            .collect();
    }
    candidates(&project::load(&globals).unwrap_or_default().config, args)
}

fn matching_candidates(config: &ProjectConfig, args: &[String], is_described: bool) -> Vec<String> {
    let (words, current) = split(args);
    let offers_everyday_commands = is_described || config.compose.is_some() || config.commands.is_empty();
    let all_candidates = CommandLineCompleter {
        config,
        current,
        offers_everyday_commands,
    }
    .candidates_after(words);
    let mut unique: Vec<String> = Vec::new();
    for candidate in all_candidates {
        if candidate.starts_with(current) && !unique.contains(&candidate) {
            unique.push(candidate);
        }
    }
    unique
}

fn find_builtin(config: &ProjectConfig, name: &str) -> Option<&'static BuiltinCommand> {
    let builtin =
        BuiltinCommand::find_typed(commands::ALL, name).or(BuiltinCommand::find_typed(WITH_ON, name));
    builtin.filter(|builtin| builtin.name != name || config.command(name).is_none())
}

/// Returns a one-line description of the candidate `name`, or an empty string if there is none.
fn description(config: &ProjectConfig, words: &[String], name: &str) -> String {
    let builtin = words.iter().find_map(|word| find_builtin(config, word));
    let builtin_flags = builtin.map_or(&[][..], |b| b.flags);
    let flag = |flags: &[CliOption]| flags.iter().find(|f| f.names.contains(&name)).map(|f| f.help);
    if let Some(help) = [builtin_flags, KeepRunningOptions::FLAGS, GlobalOptions::FLAGS]
        .into_iter()
        .find_map(flag)
    {
        return help.to_string();
    }
    if let Some(builtin) = find_builtin(config, name) {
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
    seen_flags: Vec<&'static str>,
    /// The option whose values are being typed.
    open_flag: Option<&'a CliOption>,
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
    fn consume(&mut self, flags: &'a [CliOption], word: &'a str) -> bool {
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
        let attached = |f: &&CliOption| {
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
            Some(CliOption {
                value: OptionValueKind::One(_),
                ..
            })
        )
    }
}

struct CommandLineCompleter<'a> {
    config: &'a ProjectConfig,
    current: &'a str,
    /// False for a plain `_compgen` in a project without a Compose file. Scripts use that to list its commands.
    offers_everyday_commands: bool,
}

impl<'a> CommandLineCompleter<'a> {
    /// Returns the completion candidates that may follow `words`. The caller must still filter them by the
    /// prefix that the user is typing.
    fn candidates_after(&self, words: &'a [String]) -> Vec<String> {
        let mut scan = CompletionOptionScanner::new();
        let mut rest = words.iter().map(String::as_str);
        while let Some(word) = rest.next() {
            if scan.consume(GlobalOptions::FLAGS, word) {
                continue;
            }
            let has_on = words
                .iter()
                .any(|word| word == "--on" || word.starts_with("--on="));
            let remote = BuiltinCommand::find_typed(WITH_ON, word).filter(|_| has_on || word == "deploy");
            if let Some(builtin) = find_builtin(self.config, word) {
                return self.complete_builtin(remote.unwrap_or(builtin), word == builtin.name, rest);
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
            matches.extend(WITH_ON.iter().map(|builtin| self.spell(builtin.name)));
        } else if scan.open_flag.is_none() {
            matches.extend(self.builtins());
        }
        if self.current.starts_with('-') {
            matches.extend(self.flags(GlobalOptions::FLAGS, &scan.seen_flags));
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

    /// Returns the spelling of the built-in command `name` that works in this project and fits the typed prefix.
    fn spell(&self, name: &str) -> String {
        if self.current.starts_with('_') || self.config.command(name).is_some() {
            format!("_{name}")
        } else {
            name.into()
        }
    }

    fn builtins(&self) -> Vec<String> {
        let is_bare = matches!(self.current, "" | "_");
        if self.offers_everyday_commands && is_bare {
            return help::everyday_names().map(|name| self.spell(name)).collect();
        }
        if !self.offers_everyday_commands && !self.current.starts_with('_') {
            return Vec::new();
        }
        let offered = commands::ALL.iter().filter(|b| b.is_common || !is_bare);
        offered.map(|b| self.spell(b.name)).collect()
    }

    fn services(&self) -> Vec<String> {
        names::services(self.config)
            .map(|(_, name, _)| name.into())
            .collect()
    }

    /// Returns the names of the options in `flags` that can still be used. An option can have several names.
    /// If the word being typed is empty, `-` or `--`, only each option's `suggested_names` are returned,
    /// which every vagga version supports.
    fn flags(&self, flags: &[CliOption], seen_flags: &[&str]) -> Vec<String> {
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
        has_plain_name: bool,
        words: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        let mut flags = builtin.flags.to_vec();
        flags.extend(
            BuiltinCommand::find_typed(WITH_ON, builtin.name)
                .map(|_| ON.suggest_first(has_plain_name.into())),
        );
        let mut scan = CompletionOptionScanner::new();
        let mut positionals = 0;
        for word in words {
            let literal = builtin.stops_at_positional() && positionals > 0;
            if literal || !scan.consume(&flags, word) {
                positionals += 1;
            }
        }
        let literal = builtin.stops_at_positional() && positionals > 0;
        if scan.expects_single_value() {
            Vec::new()
        } else if self.current.starts_with('-') && !literal && !builtin.ignores_arguments {
            self.flags(&flags, &scan.seen_flags)
        } else {
            let list = builtin
                .positionals
                .last()
                .filter(|p| p.arity == PositionalArgArity::Rest);
            let takes_services = has_plain_name && ["run", "build", "pull"].contains(&builtin.name);
            match builtin.positionals.get(positionals).or(list) {
                Some(p) if takes_services && matches!(p.completion, CONTAINERS | RUNNABLE) => {
                    [self.services(), self.positional(p)].concat()
                }
                Some(p) => self.positional(p),
                None => Vec::new(),
            }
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
            SERVICES => self.services(),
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
            COMMANDS => [self.commands(), self.builtins()].concat(),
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
        let flags = if takes_services {
            KeepRunningOptions::FLAGS
        } else {
            GroupOptions::FLAGS
        };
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
                matches.extend(self.flags(&unused_flags.collect::<Vec<CliOption>>(), &[]));
            }
        }
        matches
    }
}
