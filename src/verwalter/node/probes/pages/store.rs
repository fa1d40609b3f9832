//! Stores the pages of an application for 35 days.
//!
//! The file `START-SECONDS.json` has the [`PageTable`] of one period, and `START` is a Unix time. Each request is in
//! exactly one file. An aged file is added to the file of the next longer period.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use sys::time::UnixTime;
use verwalter_model::application::pages::{PageReport, PageTable};
use verwalter_model::application::request_log;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// The length of a period, and the age up to which it is kept, in seconds.
const TIERS: [(u64, u64); 3] = [(300, 2 * HOUR), (HOUR, 2 * DAY), (DAY, 35 * DAY)];

#[derive(Clone, Copy)]
struct Period {
    start: u64,
    length: u64,
}

impl Period {
    fn around(time: u64, length: u64) -> Period {
        let start = time - time % length;
        Period { start, length }
    }

    fn end(self) -> u64 {
        self.start.saturating_add(self.length)
    }
}

pub struct PageStore {
    pub dir: PathBuf,
}

impl PageStore {
    pub fn of(application: &str) -> Option<PageStore> {
        let dir = request_log::path(application)?.with_extension("pages");
        Some(PageStore { dir })
    }

    fn path(&self, period: Period) -> PathBuf {
        self.dir.join(format!("{}-{}.json", period.start, period.length))
    }

    fn periods(&self) -> Vec<Period> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let periods = files.filter_map(|file| {
            let name = file.file_name();
            let (start, length) = name.to_str()?.strip_suffix(".json")?.split_once('-')?;
            Some(Period {
                start: start.parse().ok()?,
                length: length.parse().ok()?,
            })
        });
        periods.collect()
    }

    pub fn report(&self, since: UnixTime) -> PageReport {
        let mut report = PageReport::default();
        for period in self
            .periods()
            .into_iter()
            .filter(|period| period.end() > since.as_secs())
        {
            report.merge(PageReport {
                since: Some(UnixTime::from_secs(period.start)),
                pages: read(&self.path(period)),
            });
        }
        report
    }

    /// Adds recent requests. `trim` limits the size of a file.
    pub fn add(&self, pages: PageTable, now: UnixTime, trim: impl Fn(&mut PageTable)) -> io::Result<()> {
        self.add_to(Period::around(now.as_secs(), TIERS[0].0), pages, &trim)
    }

    /// Combines the aged periods, and deletes the expired ones.
    pub fn compact(&self, now: UnixTime, trim: impl Fn(&mut PageTable)) -> io::Result<()> {
        for period in self.periods() {
            let age = now.as_secs().saturating_sub(period.end());
            let length = TIERS
                .iter()
                .find(|(_, max_age)| age < *max_age)
                .map(|tier| tier.0);
            match length {
                Some(length) if length <= period.length => continue,
                Some(length) => self.add_to(
                    Period::around(period.start, length),
                    read(&self.path(period)),
                    &trim,
                )?,
                None => {}
            }
            fs::remove_file(self.path(period))?;
        }
        Ok(())
    }

    /// The daemon's event loop must not wait for the disk, so the file is not synced.
    fn add_to(&self, period: Period, pages: PageTable, trim: &impl Fn(&mut PageTable)) -> io::Result<()> {
        let (path, temporary) = (self.path(period), self.dir.join("new"));
        let mut total = read(&path);
        total.merge(pages);
        trim(&mut total);
        DirBuilder::new().recursive(true).mode(0o750).create(&self.dir)?;
        fs::write(&temporary, serde_json::to_vec(&total)?)?;
        fs::rename(temporary, path)
    }
}

/// A power failure can leave the newest file empty.
fn read(path: &Path) -> PageTable {
    serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default()
}
