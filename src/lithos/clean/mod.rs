//! Implements `lithos_clean`, which lists and deletes images that no configuration refers to.
//!
//! If the images in use cannot be determined for an image directory, the tool reports the reason and skips
//! the whole directory. Images of running containers always count as in use.

mod area;
mod candidates;
pub(super) mod flags;
mod gather;
mod held;
mod retention;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use self::area::Area;
use self::flags::{Opt, TOOL};
use self::held::Held;
use self::retention::Rules;
use crate::cli::output::{complain, print};
use crate::cli::Parsed;
use crate::config::duration;
use crate::lithos::config::master;
use crate::sys::calendar::Date;
use crate::sys::path::Root;

/// Temporary name of an image while it is being deleted.
const DOOMED: &str = ".deleting";

/// The operation selected on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Used,
    Unused,
    Delete,
}

/// Parsed command line of `lithos_clean`.
struct Options {
    master: String,
    action: Action,
    rules: Rules,
    /// Images created or modified within this period are kept (`--keep-recent`).
    recent: Option<Duration>,
    /// Image names to restrict the operation to (`--only`). Empty means all images.
    only: Vec<PathBuf>,
    logs: bool,
    verbose: bool,
}

/// Runs `lithos_clean` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| match options(&parsed) {
        Ok(options) => run(&options),
        Err(message) => Ok(TOOL.wrong(&message)),
    })
}

fn options(parsed: &Parsed<Opt>) -> Result<Options, String> {
    let actions = [
        (Opt::Used, Action::Used),
        (Opt::Unused, Action::Unused),
        (Opt::Delete, Action::Delete),
    ];
    let mut given = actions.into_iter().filter(|(key, _)| parsed.has(*key));
    let action = given.next().map_or(Action::Used, |(_, action)| action);
    if given.next().is_some() {
        return Err("only one of --used, --unused and --delete-unused can be given".to_string());
    }
    let recent = parsed.last(Opt::Recent).map(duration::parse).transpose();
    let recent = recent.map_err(|e| format!("--keep-recent: {e}"))?;
    Ok(Options {
        master: parsed
            .last(Opt::Master)
            .unwrap_or(master::DEFAULT_PATH)
            .to_string(),
        action,
        rules: Rules {
            days: number(parsed, Opt::Days, "--history-days")?,
            min: number(parsed, Opt::Min, "--versions-min")?.unwrap_or(0),
            max: number(parsed, Opt::Max, "--versions-max")?.unwrap_or(1000),
        },
        recent,
        only: parsed
            .values(Opt::Only)
            .iter()
            .map(|name| area::normal(name.as_ref()))
            .collect(),
        logs: parsed.has(Opt::Logs),
        verbose: parsed.has(Opt::Verbose),
    })
}

fn number(parsed: &Parsed<Opt>, key: Opt, name: &str) -> Result<Option<u32>, String> {
    let parse = |text: &str| {
        text.parse()
            .map_err(|_| format!("{name} {text}: expected a number"))
    };
    parsed.last(key).map(parse).transpose()
}

/// Processes every image directory and returns the exit code: 0 on success, 1 if a directory was skipped
/// because of an error, and 2 if a directory could not be listed or cleaned.
fn run(options: &Options) -> Result<i32, String> {
    let (areas, held) = gather::areas(Path::new(&options.master), Some(&options.rules))?;
    let mut exit = 0;
    let is_meant = |area: &&Area| {
        options.only.is_empty() || options.only.iter().any(|name| area.dir.join(name).exists())
    };
    for area in areas.iter().filter(is_meant) {
        exit = exit.max(match area.usable(!options.only.is_empty()) {
            Ok(true) => clean(options, area, &held),
            Ok(false) => 0,
            Err(why) => {
                complain(&format!("skipping {:?}: {why}\n", area.dir));
                1
            }
        });
    }
    Ok(exit)
}

fn clean(options: &Options, area: &Area, held: &Held) -> i32 {
    let done = match options.action {
        Action::Used => area.used.iter().try_for_each(|image| show(&area.dir.join(image))),
        Action::Unused | Action::Delete => unused(options, area, held),
    };
    match done.and_then(|()| logs(options, area)) {
        Ok(()) => 0,
        Err(e) => {
            complain(&format!("{:?}: {e}\n", area.dir));
            2
        }
    }
}

fn unused(options: &Options, area: &Area, held: &Held) -> Result<(), String> {
    let root = Root::open(&area.dir)
        .map_err(|e| format!("cannot open the directory: {e}; check image-dir in the sandbox file"))?;
    let since = options.recent.and_then(|age| SystemTime::now().checked_sub(age));
    let found = candidates::list(&root, area.levels, area.image_files, since).map_err(|e| {
        format!(
            "cannot list the directory: {e}; check its permissions and image-dir-levels in the sandbox \
             file"
        )
    })?;
    let is_free = |image: &&PathBuf| !area.uses(image) && !held.holds(&area.dir, image);
    let is_meant = |image: &&PathBuf| options.only.is_empty() || options.only.contains(image);
    for image in found.iter().filter(is_meant).filter(is_free) {
        match options.action {
            // Deletion is slow, so an image may have come back into use since the initial scan.
            Action::Delete if !is_free_now(options, area, image)? => {}
            Action::Delete => {
                delete(&root, area, image).map_err(|e| format!("cannot delete {image:?}: {e}"))?;
                said(options, &area.dir.join(image))?;
            }
            _ => show(&area.dir.join(image))?,
        }
    }
    Ok(())
}

fn is_free_now(options: &Options, area: &Area, image: &Path) -> Result<bool, String> {
    let (areas, held) = gather::areas(Path::new(&options.master), None)?;
    let now = areas.iter().find(|now| now.dir == area.dir);
    let is_free = |now: &Area| now.usable(!options.only.is_empty()) == Ok(true) && !now.uses(image);
    Ok(now.is_some_and(is_free) && !held.holds(&area.dir, image))
}

/// Deletes an image and its signature. The signature is deleted first, because a later run would not find a
/// signature without its image.
fn delete(root: &Root, area: &Area, image: &Path) -> io::Result<()> {
    let mut signature = image.as_os_str().to_os_string();
    signature.push(".sig");
    if !area.uses(Path::new(&signature)) {
        match root.unlink(&signature) {
            Err(e) if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => return Err(e),
            _ => {}
        }
    }
    // Rename the image first, so that a killed process never leaves a partial image under the original name.
    // The next deletion removes any leftovers.
    let removed = match root.remove_all(DOOMED).and_then(|()| root.rename(image, DOOMED)) {
        Ok(()) => root.remove_all(DOOMED),
        Err(_) => root.remove_all(image),
    };
    // A concurrent run, such as one started by image distribution, may be deleting the same image.
    match removed {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
            area.dir.join(image).symlink_metadata().map_or(Ok(()), |_| Err(e))
        }
        removed => removed,
    }
}

/// Lists or deletes the rotated history files that contain no retained version.
fn logs(options: &Options, area: &Area) -> Result<(), String> {
    if !options.logs || options.action == Action::Used {
        return Ok(());
    }
    for log in &area.unneeded_logs {
        match options.action {
            Action::Delete => match std::fs::remove_file(log) {
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(format!("cannot delete {log:?}: {e}")),
                Ok(()) => said(options, log)?,
            },
            _ => show(log)?,
        }
    }
    Ok(())
}

fn said(options: &Options, path: &Path) -> Result<(), String> {
    match options.verbose {
        true => line(&format!("{} Deleted {path:?}\n", Date::now())),
        false => Ok(()),
    }
}

fn show(path: &Path) -> Result<(), String> {
    line(&format!("{path:?}\n"))
}

fn line(text: &str) -> Result<(), String> {
    print(text).map_err(|e| format!("cannot write to stdout: {e}"))
}
