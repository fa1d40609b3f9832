//! Decides whether a name means a project command or a built-in command, and whether that acts on an application.

use std::path::PathBuf;

use common::cli::OptionValueKind;
use common::config::document::read_inside;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::{BuiltinName, FILE, VaggaGlobalOptions};
use vagga_deploy::release::DeployOptions;
use vagga_project::config::{ProjectConfig, load};

use super::builtin::BuiltinCommand;
use super::commands::application::{self, WITH_ON};
use super::commands::{ALL, deploy};
use super::project;

/// The commands of `vagga.yaml` and its mixins. A Compose file adds only `up` and its aliases, so it is not read.
#[derive(Default)]
pub struct ProjectCommandNames {
    config: ProjectConfig,
    /// The path of each invalid file, and its text if it is readable.
    invalid_files: Vec<(PathBuf, Option<String>)>,
}

impl ProjectCommandNames {
    pub fn read(globals: &VaggaGlobalOptions) -> ProjectCommandNames {
        let Some(files) = project::locate(globals) else {
            return ProjectCommandNames::default();
        };
        let loaded = load::read_files(&files, false);
        let invalid_files = loaded
            .invalid_files
            .into_iter()
            .chain(loaded.rejected_mixins)
            .map(|file| {
                let bytes = read_inside(&files.boundary_dir, &file.path).ok();
                (file.path, bytes.map(|bytes| common::text::decode_lossy(&bytes)))
            });
        ProjectCommandNames {
            config: loaded.config,
            invalid_files: invalid_files.collect(),
        }
    }

    fn defines(&self, name: &str) -> bool {
        self.config.command(name).is_some()
    }

    /// Returns an invalid file that may define `name`, because it contains that word or includes other files.
    fn possible_definition(&self, name: &str) -> Option<&PathBuf> {
        let may_define = |text: &String| {
            let mut words = text.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
            words.any(|word| [name, "mixins", "Include"].contains(&word))
        };
        let mut files = self.invalid_files.iter();
        files
            .find(|(_, text)| text.as_ref().is_none_or(may_define))
            .map(|(path, _)| path)
    }
}

/// Returns the built-in command that `name` means, if any. Moves `--on` from its `args` into `globals`.
pub fn builtin(
    name: &str,
    args: &mut Vec<String>,
    globals: &mut VaggaGlobalOptions,
) -> Result<Option<&'static BuiltinCommand>, VaggaError> {
    let [local, remote] = [ALL, WITH_ON].map(|commands| BuiltinCommand::find_typed(commands, name));
    let Some(builtin) = local.or(remote) else {
        return Ok(None);
    };
    if is_project_command(name, builtin, globals)? {
        // Hints such as `vagga restore --on shop` have no underscore.
        let is_builtin_option = |word: &String| {
            let mut names = builtin.flags.iter().flat_map(|flag| flag.names);
            word == "--on" && remote.is_some() || word.starts_with("--") && names.any(|name| name == word)
        };
        if name == builtin.name && args.iter().any(is_builtin_option) {
            log::warn!("running the project's command {name:?}; for the built-in command, write `_{name}`");
        }
        return Ok(None);
    }
    globals.builtin_name = match name == builtin.name {
        true => BuiltinName::Plain,
        false => BuiltinName::WithUnderscore,
    };
    if remote.is_some() {
        take_on_option(builtin, args, globals)?;
    }
    if builtin.name == deploy::COMMAND.name && args.iter().any(|word| FILE.names.contains(&word.as_str())) {
        let application = globals.application.as_deref().unwrap_or("APP");
        return Err(VaggaError::new("-f must precede the command")
            .with_exit(exit::USAGE)
            .with_hint(format!("write `vagga -f FILE {name} --on {application}`")));
    }
    if globals.application.is_some() {
        return remote
            .map(Some)
            .ok_or_else(|| application::unsupported(format!("{name} cannot be used with --on")));
    }
    if builtin.name == deploy::COMMAND.name {
        match application::DEPLOY.read::<DeployOptions>(args) {
            Ok(options) if options.services.is_empty() || options.pull => {
                globals.application = Some(application::only_application(globals)?)
            }
            // A Compose user who writes `deploy web` does not mean the bare image that `_deploy web` uploads.
            _ if globals.has_plain_name() => {}
            _ => return Ok(local),
        }
        return Ok(remote);
    }
    Ok(Some(builtin))
}

fn is_project_command(
    name: &str,
    builtin: &BuiltinCommand,
    globals: &VaggaGlobalOptions,
) -> Result<bool, VaggaError> {
    if name != builtin.name {
        // Deployed commands cannot start with an underscore.
        return Ok(builtin.is_overridable
            && globals.application.is_none()
            && ProjectCommandNames::read(globals).defines(name));
    }
    let names = ProjectCommandNames::read(globals);
    match names.possible_definition(name) {
        Some(path) if !names.defines(name) => {
            let failure = project::load(globals)
                .err()
                .unwrap_or_else(|| VaggaError::new(format!("unknown command {name:?}")));
            Err(failure.with_hint(format!(
                "{path:?} is invalid and may define {name:?}; for the built-in command, write `_{name}`"
            )))
        }
        _ => Ok(names.defines(name)),
    }
}

/// Removes `--on APP` from `args`, but not from the command line of the program that `run` or `exec` starts.
fn take_on_option(
    builtin: &BuiltinCommand,
    args: &mut Vec<String>,
    globals: &mut VaggaGlobalOptions,
) -> Result<(), VaggaError> {
    let usage = |message: &str| VaggaError::new(message).with_exit(exit::USAGE);
    let is_on = |word: &String| word == "--on" || word.starts_with("--on=");
    let mut words = std::mem::take(args).into_iter();
    let mut positionals = 0;
    while let Some(word) = words.next() {
        if is_on(&word) {
            let value = word
                .strip_prefix("--on=")
                .map(String::from)
                .or_else(|| words.next());
            let value = value
                .ok_or_else(|| usage("--on needs the name of an application; `verwalter apps` lists them"))?;
            if *globals.application.get_or_insert_with(|| value.clone()) != value {
                return Err(usage("--on names two applications; pass only one"));
            }
            continue;
        }
        let has_value = builtin
            .flags
            .iter()
            .any(|flag| flag.value != OptionValueKind::Flag && flag.names.contains(&word.as_str()));
        positionals += usize::from(!word.starts_with('-') || positionals > 0);
        let is_last = word == "--" || builtin.stops_at_positional() && positionals > 1;
        args.push(word);
        if is_last {
            break;
        }
        args.extend(words.by_ref().take(has_value.into()));
    }
    if globals.has_plain_name() && globals.application.is_none() && words.as_slice().iter().any(is_on) {
        log::warn!(
            "running on this host, because --on is an argument of the program; to run in production, \
             put --on before the service"
        );
    }
    args.extend(words);
    Ok(())
}
