//! The `vagga clean` command, which frees disk space.

use common::cli::{flag, option, options};
use common::config::number;
use common::config::problem::sanitize_for_terminal;
use vagga_project::images::clean::{self, StorageCleanupCategory, StorageCleanupOptions};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, ls, output};
use crate::builtin::AnyHandler;
use crate::project;

/// The tag of the options that select what to remove.
const ACTION: &str = "action";

options! {
    /// The categories are removed in the order of the command line.
    #[derive(PartialEq)]
    enum CleanOption {
        /// Remove images that do not match the current configuration
        Unused = flag(&["--unused"]).tags(&[ACTION]),
        /// Remove all of the project's images and volumes, and the .vagga directory
        Everything = flag(&["--everything"]).tags(&[ACTION]),
        /// Remove the volumes and images of the deleted checkouts that `vagga ls` lists
        Deleted = flag(&["--deleted"]).tags(&[ACTION]),
        /// List the files to remove without removing them
        DryRun = flag(&["-n", "--dry-run"]),
        /// Remove temporary files left by failed or interrupted builds
        Tmp = flag(&["--tmp", "--tmp-folders"]).tags(&[ACTION]),
        /// Remove all images except the latest build of each container
        Old = flag(&["--old", "--old-containers"]).tags(&[ACTION]),
        /// Minimum time since the last use, such as 10days or "2h 30m". With --unused, select images by this age
        /// instead of by the configuration. Also applies to --layers and --cache (default for --cache: 30days)
        AtLeast(String) = option(&["--at-least"], "DURATION").once(),
        /// Remove writable container copies whose process has exited
        Transient = flag(&["--transient"]).tags(&[ACTION]),
        /// Remove all persistent volumes and their data
        Volumes = flag(&["--volumes"]).tags(&[ACTION]),
        /// Remove persistent volumes that the configuration no longer uses
        UnusedVolumes = flag(&["--unused-volumes"]).tags(&[ACTION]),
        /// Remove cached build layers that no image uses; with --at-least or --max-size, remove the layers that
        /// exceed that limit
        Layers = flag(&["--layers"]).tags(&[ACTION]),
        /// With --layers, remove the least recently used layers until the rest fit in this size, such as 10G
        MaxSize(String) = option(&["--max-size"], "SIZE").once(),
        /// Remove cached packages and downloads that have not been used recently
        Cache = flag(&["--cache"]).tags(&[ACTION]),
        /// Clean all projects; requires --everything, or --unused with --at-least
        Global = flag(&["--global"]),
        /// With --deleted, remove volumes without asking
        Force = flag(&["-f", "--force"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "clean",
    "Free disk space by removing images, volumes, caches or temporary files",
    &Handler::<Vec<CleanOption>>::RawArgs(run),
)
.examples(&[
    "vagga clean --unused --tmp",
    "vagga clean --layers --max-size 10G",
    "vagga clean --everything --dry-run",
]);

/// Runs `clean`. `--deleted` needs no project, and `--everything` needs no configuration file.
fn run(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let given: Vec<CleanOption> = COMMAND.read(args).unwrap_or_default();
    if given.contains(&CleanOption::Deleted) {
        let allowed = [CleanOption::Deleted, CleanOption::DryRun, CleanOption::Force];
        if !given.iter().all(|option| allowed.contains(option)) {
            return Err(COMMAND.usage_failure("--deleted can be combined only with --dry-run and --force"));
        }
        return remove_deleted_checkouts(globals, &given);
    }
    if given.contains(&CleanOption::Force) {
        return Err(COMMAND.usage_failure("--force requires --deleted"));
    }
    if given.contains(&CleanOption::Everything) && !given.contains(&CleanOption::Global) {
        return clean(&project::load_to_remove(globals)?, globals, given);
    }
    Handler::Project(clean).run(&COMMAND, globals, args)
}

/// A checkout that was moved, or whose disk is not mounted, also looks deleted.
fn remove_deleted_checkouts(globals: &VaggaGlobalOptions, given: &[CleanOption]) -> Result<u8, VaggaError> {
    let settings = project::user_settings(globals)?;
    let dirs = clean::deleted_checkouts(&settings)?;
    let is_dry_run = given.contains(&CleanOption::DryRun);
    if !is_dry_run && !given.contains(&CleanOption::Force) && dirs.iter().any(|dir| !dir.volumes().is_empty())
    {
        output::err(&sanitize_for_terminal(&ls::storage_table(&dirs)));
        if !vagga_deploy::confirm("Remove these volumes and their data?")? {
            return Err(VaggaError::new("nothing was removed").with_hint(
                "answer yes, or pass --force; to keep the data of a moved checkout, run `vagga ps` there first",
            ));
        }
    }
    clean::remove_deleted_checkouts(&settings, &dirs, is_dry_run).map(|()| 0)
}

fn clean(project: &VaggaProject, _: &VaggaGlobalOptions, given: Vec<CleanOption>) -> Result<u8, VaggaError> {
    clean::clean(project, &clean_options(&given)?)?;
    if !clean::deleted_checkouts(&project.settings)?.is_empty() {
        common::report!(
            "hint: deleted checkouts have left data; `vagga ls` lists it, and `vagga clean --deleted` removes it"
        );
    }
    Ok(0)
}

/// Converts the parsed command line to clean options.
fn clean_options(given: &[CleanOption]) -> Result<StorageCleanupOptions, VaggaError> {
    let invalid_value =
        |text: &str, reason: &str| COMMAND.usage_failure(&format!("Invalid value {text:?}: {reason}"));
    let mut options = StorageCleanupOptions::default();
    let mut categories = Vec::new();
    for option in given {
        match option {
            CleanOption::Unused => categories.push(StorageCleanupCategory::Unused),
            CleanOption::Everything => categories.push(StorageCleanupCategory::Everything),
            CleanOption::Tmp => categories.push(StorageCleanupCategory::Tmp),
            CleanOption::Old => categories.push(StorageCleanupCategory::Old),
            CleanOption::Transient => categories.push(StorageCleanupCategory::Transient),
            CleanOption::Volumes => categories.push(StorageCleanupCategory::Volumes),
            CleanOption::UnusedVolumes => categories.push(StorageCleanupCategory::UnusedVolumes),
            CleanOption::Layers => categories.push(StorageCleanupCategory::Layers),
            CleanOption::Cache => categories.push(StorageCleanupCategory::Cache),
            CleanOption::DryRun => options.dry_run = true,
            CleanOption::Global => options.global = true,
            CleanOption::AtLeast(text) => {
                let age =
                    clean::parse_age(text).map_err(|reason| invalid_value(text, &reason.to_string()))?;
                options.at_least = Some(age);
            }
            CleanOption::MaxSize(text) => {
                let size = number::parse(text)
                    .and_then(|n| u64::try_from(n).map_err(|_| "a size cannot be negative"))
                    .map_err(|reason| invalid_value(text, &format!("{reason}; use a size such as 10G")))?;
                options.max_size = Some(size);
            }
            CleanOption::Deleted | CleanOption::Force => {}
        }
    }
    for category in categories {
        if !options.actions.contains(&category) {
            options.actions.push(category);
        }
    }
    if options.actions.is_empty() {
        let actions = COMMAND.flags.iter().filter(|flag| flag.tags.contains(&ACTION));
        let all = Vec::from_iter(actions.flat_map(|flag| flag.names));
        return Err(COMMAND.usage_failure(&format!("One of the options {all:?} is required")));
    }
    Ok(options)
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
        clean_options(&COMMAND.read::<Vec<CleanOption>>(&args).unwrap())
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
