//! `lithos_clean`: lists and deletes images that no configuration mentions. When in doubt about an image
//! directory it says so and leaves the whole directory alone; images of running containers are always in use.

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

/// The name of an image while it is deleted.
const DOOMED: &str = ".deleting";

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Used,
    Unused,
    Delete,
}

/// What the command line says.
struct Options {
    master: String,
    action: Action,
    rules: Rules,
    /// Directories that are newer than this are spared.
    recent: Option<Duration>,
    /// Names of the only images to look at; empty: all.
    only: Vec<PathBuf>,
    logs: bool,
    verbose: bool,
}

/// Entry point of the executable; returns the exit code.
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

/// Exit codes: 0; 1 when a directory was left alone because of an error; 2 when one could not be listed or
/// cleaned.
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
            // Deleting takes its time: an image may be in use again since the first one was.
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

/// Deletes an image and its signature. The signature goes first: without its image it would not be found
/// again.
fn delete(root: &Root, area: &Area, image: &Path) -> io::Result<()> {
    let mut signature = image.as_os_str().to_os_string();
    signature.push(".sig");
    if !area.uses(Path::new(&signature)) {
        match root.unlink(&signature) {
            Err(e) if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => return Err(e),
            _ => {}
        }
    }
    // Under its name an image is whole, whenever this program is killed. What is left then goes with the next one.
    let removed = match root.remove_all(DOOMED).and_then(|()| root.rename(image, DOOMED)) {
        Ok(()) => root.remove_all(DOOMED),
        Err(_) => root.remove_all(image),
    };
    // Another run, such as that of the carrier, may be at the same work.
    match removed {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
            area.dir.join(image).symlink_metadata().map_or(Ok(()), |_| Err(e))
        }
        removed => removed,
    }
}

/// History files without a version that is kept.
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
