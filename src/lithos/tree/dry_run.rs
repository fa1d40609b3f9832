//! Implements `lithos_tree --dry-run`, which computes the effect of a reload from the container records and
//! the configuration without changing anything.

use std::collections::BTreeMap;

use super::configuration::last_good;
use super::configuration::read::{self as reading, Alternates};
use super::containers::records::Records;
use super::lifecycle::{Behind, Lifecycle, Verdict};
use super::options::Loaded;
use super::takeover::adoption;
use crate::config::Document;
use crate::daemon::program;
use crate::lithos::config::{Level, Master};
use crate::sys::monotonic;

/// The changes that a configuration reload would make to the running containers.
#[derive(Debug, Default)]
pub struct Preview {
    /// One message for each configuration error.
    pub problems: Vec<String>,
    /// The PID and name of each container that no `lithos_tree` supervises.
    pub strays: Vec<(i32, String)>,
    /// The planned action for each container, keyed by `SANDBOX/PROCESS.N`.
    pub verdicts: BTreeMap<String, Verdict>,
    /// For each container that would keep running, the configuration files edited since its start.
    pub edited: BTreeMap<String, Vec<&'static str>>,
    /// For each instance that cannot start yet, the container that must exit first. Keyed by
    /// `SANDBOX/PROCESS.N`.
    pub waits: BTreeMap<String, Behind>,
}

/// Compares the configuration with the container records and running processes. Fails if the running
/// containers cannot be listed.
pub fn look(loaded: &Loaded, alternates: &Alternates) -> Result<Preview, String> {
    let mut lifecycle = Lifecycle::new(0);
    let mut problems = Vec::new();
    match last_good::read(&loaded.master.runtime_dir) {
        Ok(known) => lifecycle.restore(known),
        Err(e) => problems.push(format!(
            "cannot read the last good configuration (last-good/entries.json in runtime-dir): {e}; the \
             preview may be wrong for sandboxes with invalid files, so run lithos check to find them"
        )),
    }
    let knot = program::sibling("lithos_knot").unwrap_or_default();
    let records = Records::new(&loaded.master.runtime_dir);
    let findings = adoption::find(&records, &loaded.path, &knot, None);
    if let Some(why) = findings.hidden {
        return Err(format!(
            "cannot list the running containers: {why}; run this command as root"
        ));
    }
    let mut origins = BTreeMap::new();
    for one in findings.adopted {
        origins.extend(one.origin.map(|origin| (one.found.name.clone(), origin)));
        lifecycle.adopt(one.found, monotonic::millis());
    }
    let read = reading::read(&loaded.master, &loaded.path, &lifecycle.last_good(), alternates);
    problems.extend(read.problems.iter().map(ToString::to_string));
    lifecycle.know(&read.readings, monotonic::millis());
    let verdicts = lifecycle.preview();
    let of_master = Document::parse_bytes("", loaded.text.as_bytes()).mark(Master::APART);
    let edited = origins.iter().filter_map(|(name, then)| {
        let files = then.edited(&read.origin(name, of_master)?);
        let is_kept = verdicts.get(name) == Some(&Verdict::Keep);
        (is_kept && !files.is_empty()).then(|| (name.clone(), files))
    });
    Ok(Preview {
        problems,
        strays: findings.strays,
        edited: edited.collect(),
        waits: lifecycle.waits(),
        verdicts,
    })
}

/// Returns the output lines of `--dry-run`: first the configuration errors, then one line per container.
pub fn lines(loaded: &Loaded) -> Result<Vec<String>, String> {
    let preview = look(loaded, &Alternates::new())?;
    let problems = preview
        .problems
        .iter()
        .map(|problem| format!("error   {problem}"));
    let strays = preview.strays.iter();
    let strays = strays.map(|(pid, name)| format!("stray   {name} (pid {pid})"));
    let verdicts = preview.verdicts.iter();
    let verdicts = verdicts.map(|(name, verdict)| {
        let edited = preview
            .edited
            .get(name)
            .map(|files| format!(" (edited: {}; takes effect at the next start)", files.join(", ")));
        let waits = preview.waits.get(name);
        let waits =
            waits.map(|Behind { name, what }| format!(" (after {name} exits, because both use {what})"));
        let more = waits.or(edited).unwrap_or_default();
        format!("{} {name}{more}", word(*verdict))
    });
    Ok(problems.chain(strays).chain(verdicts).collect())
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Start => "start  ",
        Verdict::Stop => "stop   ",
        Verdict::Replace => "replace",
        Verdict::Keep => "keep   ",
    }
}
