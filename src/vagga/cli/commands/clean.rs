//! The `vagga clean` command, which frees disk space.

use common::config::number;
use common::config::problem::sanitize_for_terminal;
use vagga_project::images::clean::{self, StorageCleanupCategory, StorageCleanupOptions};

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, ls, output,
};
use crate::parser::VaggaCliParseResult;
use crate::project;

const TMP: VaggaCliOptionSpec = flag(
    &["--tmp", "--tmp-folders"],
    "Remove temporary files left by failed or interrupted builds",
);
const OLD: VaggaCliOptionSpec = flag(
    &["--old", "--old-containers"],
    "Remove all images except the latest build of each container",
);
const UNUSED: VaggaCliOptionSpec = flag(
    &["--unused"],
    "Remove images that do not match the current configuration",
);
const AT_LEAST: VaggaCliOptionSpec = flag(
    &["--at-least"],
    "Minimum time since the last use, such as 10days or \"2h 30m\". With --unused, select images by this age instead of by the configuration. Also applies to --layers and --cache (default for --cache: 30days)",
)
.takes("DURATION")
.once();
const TRANSIENT: VaggaCliOptionSpec = flag(
    &["--transient"],
    "Remove writable container copies whose process has exited",
);
const VOLUMES: VaggaCliOptionSpec = flag(&["--volumes"], "Remove all persistent volumes and their data");
const UNUSED_VOLUMES: VaggaCliOptionSpec = flag(
    &["--unused-volumes"],
    "Remove persistent volumes that the configuration no longer uses",
);
const LAYERS: VaggaCliOptionSpec = flag(
    &["--layers"],
    "Remove cached build layers that no image uses; with --at-least or --max-size, remove the layers that exceed that limit",
);
const MAX_SIZE: VaggaCliOptionSpec = flag(
    &["--max-size"],
    "With --layers, remove the least recently used layers until the rest fit in this size, such as 10G",
)
.takes("SIZE")
.once();
const CACHE: VaggaCliOptionSpec = flag(
    &["--cache"],
    "Remove cached packages and downloads that have not been used recently",
);
const EVERYTHING: VaggaCliOptionSpec = flag(
    &["--everything"],
    "Remove all of the project's images and volumes, and the .vagga directory",
);
const DELETED: VaggaCliOptionSpec = flag(
    &["--deleted"],
    "Remove the volumes and images of the deleted checkouts that `vagga ls` lists",
);
const FORCE: VaggaCliOptionSpec = flag(
    &["-f", "--force"],
    "With --deleted, remove volumes without asking",
);
const GLOBAL: VaggaCliOptionSpec = flag(
    &["--global"],
    "Clean all projects; requires --everything, or --unused with --at-least",
);
const DRY_RUN: VaggaCliOptionSpec = flag(
    &["-n", "--dry-run"],
    "List the files to remove without removing them",
);

/// Maps each `vagga clean` flag, such as `--tmp`, to the category of files that it removes.
const ACTIONS: &[(VaggaCliOptionSpec, StorageCleanupCategory)] = &[
    (TMP, StorageCleanupCategory::Tmp),
    (OLD, StorageCleanupCategory::Old),
    (UNUSED, StorageCleanupCategory::Unused),
    (TRANSIENT, StorageCleanupCategory::Transient),
    (VOLUMES, StorageCleanupCategory::Volumes),
    (UNUSED_VOLUMES, StorageCleanupCategory::UnusedVolumes),
    (LAYERS, StorageCleanupCategory::Layers),
    (CACHE, StorageCleanupCategory::Cache),
    (EVERYTHING, StorageCleanupCategory::Everything),
];

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "clean",
    "Free disk space by removing images, volumes, caches or temporary files",
    BuiltinCommandHandler::RawArgs(run),
)
.examples(&[
    "vagga clean --unused --tmp",
    "vagga clean --layers --max-size 10G",
    "vagga clean --everything --dry-run",
])
.flags(&[
    UNUSED,
    EVERYTHING,
    DELETED,
    DRY_RUN,
    TMP,
    OLD,
    AT_LEAST,
    TRANSIENT,
    VOLUMES,
    UNUSED_VOLUMES,
    LAYERS,
    MAX_SIZE,
    CACHE,
    GLOBAL,
    FORCE,
]);

/// Runs `clean`. `--deleted` needs no project, and `--everything` needs no configuration file.
fn run(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    match COMMAND.parse(args) {
        VaggaCliParseResult::Success(parsed) if parsed.has(DELETED.key) => {
            if parsed
                .options
                .iter()
                .any(|(key, _)| ![DELETED.key, DRY_RUN.key, FORCE.key].contains(key))
            {
                return Err(
                    COMMAND.usage_failure("--deleted can be combined only with --dry-run and --force")
                );
            }
            remove_deleted_checkouts(globals, &parsed)
        }
        VaggaCliParseResult::Success(parsed) if parsed.has(FORCE.key) => {
            Err(COMMAND.usage_failure("--force requires --deleted"))
        }
        VaggaCliParseResult::Success(parsed) if parsed.has(EVERYTHING.key) && !parsed.has(GLOBAL.key) => {
            clean(&project::load_to_remove(globals)?, globals, &parsed)
        }
        _ => {
            let work = BuiltinCommandHandler::Project(clean);
            BuiltinCommand {
                handler: work,
                ..COMMAND
            }
            .run(globals, args)
        }
    }
}

/// A checkout that was moved, or whose disk is not mounted, also looks deleted.
fn remove_deleted_checkouts(
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let settings = project::user_settings(globals)?;
    let dirs = clean::deleted_checkouts(&settings)?;
    let is_dry_run = parsed.has(DRY_RUN.key);
    if !is_dry_run && !parsed.has(FORCE.key) && dirs.iter().any(|dir| !dir.volumes().is_empty()) {
        output::err(&sanitize_for_terminal(&ls::storage_table(&dirs)));
        if !vagga_deploy::confirm("Remove these volumes and their data?")? {
            return Err(VaggaError::new("nothing was removed").with_hint(
                "answer yes, or pass --force; to keep the data of a moved checkout, run `vagga ps` there first",
            ));
        }
    }
    clean::remove_deleted_checkouts(&settings, &dirs, is_dry_run).map(|()| 0)
}

fn clean(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    clean::clean(project, &clean_options(parsed)?)?;
    if !clean::deleted_checkouts(&project.settings)?.is_empty() {
        common::report!(
            "hint: deleted checkouts have left data; `vagga ls` lists it, and `vagga clean --deleted` removes it"
        );
    }
    Ok(0)
}

/// Converts the parsed command line to clean options.
fn clean_options(parsed: &ParsedVaggaArgs) -> Result<StorageCleanupOptions, VaggaError> {
    let invalid_value =
        |text: &str, reason: &str| COMMAND.usage_failure(&format!("Invalid value {text:?}: {reason}"));
    let mut actions = StorageCleanupOptions {
        global: parsed.has(GLOBAL.key),
        dry_run: parsed.has(DRY_RUN.key),
        ..StorageCleanupOptions::default()
    };
    for (key, _) in &parsed.options {
        let action = ACTIONS.iter().find(|(flag, _)| flag.key == *key);
        if let Some((_, action)) = action.filter(|(_, action)| !actions.actions.contains(action)) {
            actions.actions.push(*action);
        }
    }
    if let Some(text) = parsed.last(MAX_SIZE.key) {
        let size = number::parse(text)
            .and_then(|n| u64::try_from(n).map_err(|_| "a size cannot be negative"))
            .map_err(|reason| invalid_value(text, &format!("{reason}; use a size such as 10G")))?;
        actions.max_size = Some(size);
    }
    if let Some(text) = parsed.last(AT_LEAST.key) {
        actions.at_least =
            Some(clean::parse_age(text).map_err(|reason| invalid_value(text, &reason.to_string()))?);
    }
    if actions.actions.is_empty() {
        let flags = ACTIONS.iter().map(|(flag, _)| flag).chain([&DELETED]);
        let all = Vec::from_iter(flags.flat_map(|flag| flag.names));
        return Err(COMMAND.usage_failure(&format!("One of the options {all:?} is required")));
    }
    Ok(actions)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse_line(line: &str) -> Result<StorageCleanupOptions, VaggaError> {
        let args: Vec<String> = line
            .split(' ')
            .filter(|w| !w.is_empty())
            .map(|w| w.replace('~', " "))
            .collect();
        match COMMAND.parse(&args) {
            VaggaCliParseResult::Success(parsed) => clean_options(&parsed),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn clean_actions_keep_their_order() {
        let a = parse_line("--volumes --tmp-folders --unused --at-least 2h~30m -n --global --tmp").unwrap();
        assert_eq!(
            a.actions,
            [
                StorageCleanupCategory::Volumes,
                StorageCleanupCategory::Tmp,
                StorageCleanupCategory::Unused
            ]
        );
        assert_eq!(a.at_least, Some(Duration::from_secs(9000)));
        assert!(a.global && a.dry_run);
    }

    #[test]
    fn invalid_clean_arguments_are_usage_errors() {
        for (line, part) in [
            ("", "One of the options"),
            ("-n", "is required"),
            ("--unused --at-least 5parsecs", "Invalid value"),
        ] {
            let e = parse_line(line).unwrap_err();
            assert_eq!(e.exit, 122);
            assert!(e.message.contains(part), "{e}");
        }
    }
}
