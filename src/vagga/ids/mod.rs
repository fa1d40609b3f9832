//! Maps the user and group IDs inside a container to host IDs.
//!
//! ID 0 in the container is always the caller's effective ID. The other IDs in the container's `uids` and
//! `gids` are assigned to the caller's subordinate IDs in order, continuing across ranges. The mapping is a
//! pure function of [`Caller`]. Only [`Caller::read`] accesses the host.
//!
//! Without subordinate IDs, or without `newuidmap` and `newgidmap`, vagga uses *single-ID mode*, in which
//! only ID 0 exists. Containers that use the default `uids` and `gids` or a subset still run with a warning,
//! because most programs never switch users. A container that requests IDs above 65535 fails.

mod caller;
pub mod command;
mod mounts;
mod nested;
mod ranges;

use std::cell::RefCell;

use super::config::range::IdRange;
use super::failure::Failure;
use crate::sys::namespace::{self, IdMap, IdMapping, MapMethod};

pub use caller::{Caller, Helpers, IdFile};
pub use command::Ids;
pub use mounts::{fix_mounts, vfork_fixed};
pub use nested::{method_inside, nested};

/// Maximum number of lines in an ID map (`user_namespaces(7)`, since Linux 4.15).
const MAX_LINES: usize = 340;
/// Exclusive end of the default `uids` and `gids` range.
const DEFAULT_END: u32 = 65536;
/// Lowest subordinate ID that is unlikely to collide with a real user of the host.
const FIRST_SAFE: u32 = 65536;

/// Hint that explains how to install `newuidmap` and `newgidmap`.
pub const PACKAGES: &str =
    "sudo apt install uidmap (on distributions other than Debian and Ubuntu, install shadow-utils, \
     shadow or shadow-subids)";

/// Hint for root without `CAP_SETFCAP`, which cannot map even its own ID (`user_namespaces(7)`, since Linux
/// 5.12).
pub const LACKS_SETFCAP: &str =
    "root needs the SETFCAP capability to map itself into a container; grant it (docker: \
     --cap-add=SETFCAP), or run vagga as an ordinary user";

/// The UID and GID maps of a container, and the method used to write them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdMaps {
    pub uid: IdMap,
    pub gid: IdMap,
    /// The mechanism that writes the maps to the kernel.
    pub method: MapMethod,
}

impl IdMaps {
    /// Returns `true` if only ID 0 is mapped, so that `chown(2)` and `setuid(2)` to other IDs cannot work.
    /// See [`crate::sys::seccomp::fake_ownership`].
    pub fn is_single(&self) -> bool {
        self.method == MapMethod::SingleId
    }

    /// Returns `true` if a container user maps to the host's root and can therefore access root's files.
    pub fn reach_root(&self) -> bool {
        self.uid.0.iter().any(|line| line.outside == 0)
    }

    /// Returns the supplementary groups to pass to [`set_ids`](crate::sys::process::set_ids) for `user`, or
    /// `None` to keep the current groups.
    ///
    /// User 0 is the caller and keeps its host groups unless `requested` lists others, because the host
    /// groups may grant access to shared directories. They are unmapped in the container, so they can be kept
    /// or dropped but not assigned. The host's root does not need them.
    pub fn groups<'a>(&self, user: u32, wanted: &'a [u32]) -> Option<&'a [u32]> {
        let keeps = user == 0 && wanted.is_empty() && !self.reach_root();
        (!keeps).then_some(wanted)
    }

    /// Writes the maps for the user namespace of `pid`.
    pub fn write(&self, pid: i32) -> Result<(), Failure> {
        namespace::write_maps(pid, &self.uid, &self.gid, &self.method).map_err(|e| {
            fail(format!("cannot set the uid/gid mappings: {e}")).with_hint(match self.method {
                MapMethod::Helpers { .. } => {
                    "newuidmap and newgidmap must be setuid root or have file capabilities, and their \
                     file system must not be mounted nosuid; `vagga _doctor` checks this"
                }
                MapMethod::SingleId if self.reach_root() => LACKS_SETFCAP,
                _ => "run `vagga _doctor`",
            })
        })
    }
}

/// Returns the ID maps for a container with the given `uids` and `gids`.
///
/// On failure, warnings are logged immediately. On success, they are deferred until `log_deferred_warnings`,
/// so that they appear during builds and not on every run.
///
/// Fails with exit code 121 if `/etc/subuid` or `/etc/subgid` is malformed, a range contains the caller's own
/// ID, or there are too few IDs.
pub fn maps_for(uids: &[IdRange], gids: &[IdRange]) -> Result<IdMaps, Failure> {
    let mut warnings = Vec::new();
    let result = with_caller(|caller| maps_of(caller, uids, gids, &mut warnings));
    match &result {
        Ok(_) => HELD_BACK.with_borrow_mut(|held| held.append(&mut warnings)),
        Err(_) => warn_once(&warnings),
    }
    result
}

thread_local!(static HELD_BACK: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });

/// Logs the deferred ID map warnings, each at most once per process. Called when a build starts.
pub fn announce() {
    warn_once(&HELD_BACK.take());
}

/// Returns maps that cover all available IDs, so that the files of any container can be deleted. ID 0 maps to
/// the caller and every other ID maps to itself. For root, this is the identity map.
pub fn maximal() -> Result<IdMaps, Failure> {
    let mut warnings = Vec::new();
    let result = with_caller(|caller| maximal_of(caller, &mut warnings));
    if result.is_err() {
        warn_once(&warnings);
    }
    result
}

/// Translates the outside IDs of `maps` to the parent of the current user namespace. The result is the same
/// on the host and inside a capsule.
pub fn outermost(maps: &IdMaps) -> (IdMap, IdMap) {
    with_caller(|caller| {
        (
            through(&maps.uid, &caller.own_uid_map),
            through(&maps.gid, &caller.own_gid_map),
        )
    })
}

/// Translates the outside IDs of `map` through `namespace_map`, the map of the namespace that they belong to.
fn through(map: &IdMap, own: &IdMap) -> IdMap {
    let mut map = map.split_by(own);
    for line in &mut map.0 {
        line.outside = own.to_outside(line.outside).unwrap_or(line.outside);
    }
    map
}

/// Calls `f` with the caller's ID information, which is read at most once per process.
fn with_caller<T>(f: impl FnOnce(&Caller) -> T) -> T {
    thread_local!(static CALLER: Caller = Caller::read());
    CALLER.with(f)
}

fn warn_once(warnings: &[String]) {
    thread_local!(static SAID: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });
    SAID.with_borrow_mut(|said| {
        for text in warnings {
            if !said.contains(text) {
                log::warn!("{text}");
                said.push(text.clone());
            }
        }
    });
}

fn fail(message: String) -> Failure {
    Failure::new(message)
}

/// Selects user or group IDs. The distinction affects only the names in messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    User,
    Group,
}

impl Kind {
    fn file(self) -> &'static str {
        match self {
            Kind::User => "/etc/subuid",
            Kind::Group => "/etc/subgid",
        }
    }

    fn plural(self) -> &'static str {
        match self {
            Kind::User => "subuids",
            Kind::Group => "subgids",
        }
    }
}

/// The IDs that the caller may map in addition to its own.
enum Allowed {
    /// No other IDs, which results in single-ID mode.
    Nothing,
    /// The available ranges, in allocation order.
    Ranges {
        uids: Vec<IdRange>,
        gids: Vec<IdRange>,
        method: MapMethod,
    },
}

/// Computes the ID maps of a container for `caller`. This is the pure core of [`maps_for`].
pub fn maps_of(
    caller: &Caller,
    uids: &[IdRange],
    gids: &[IdRange],
    warnings: &mut Vec<String>,
) -> Result<IdMaps, Failure> {
    let maps = match allowed(caller, warnings)? {
        Allowed::Nothing => {
            for (kind, ranges) in [(Kind::User, uids), (Kind::Group, gids)] {
                if ranges.iter().any(|r| r.end > DEFAULT_END) {
                    return Err(too_small(caller, kind, ranges, &[]));
                }
            }
            return Ok(single(caller));
        }
        Allowed::Ranges {
            uids: have_uids,
            gids: have_gids,
            method,
        } => IdMaps {
            uid: ranges::lay(caller.uid, uids, &have_uids)
                .ok_or_else(|| too_small(caller, Kind::User, uids, &have_uids))?,
            gid: ranges::lay(caller.gid, gids, &have_gids)
                .ok_or_else(|| too_small(caller, Kind::Group, gids, &have_gids))?,
            method,
        },
    };
    let maps = in_own_namespace(caller, maps);
    check_lines(&maps)?;
    Ok(maps)
}

/// Computes the maps that cover all IDs available to `caller`. This is the pure core of `maximal_maps`.
pub fn maximal_of(caller: &Caller, warnings: &mut Vec<String>) -> Result<IdMaps, Failure> {
    let maps = match allowed(caller, warnings)? {
        Allowed::Nothing => single(caller),
        Allowed::Ranges { uids, gids, method } => IdMaps {
            uid: ranges::identity(caller.uid, &uids),
            gid: ranges::identity(caller.gid, &gids),
            method,
        },
    };
    let maps = in_own_namespace(caller, maps);
    check_lines(&maps)?;
    Ok(maps)
}

/// Splits directly written maps so that no line spans two lines of the caller's own map, which the kernel
/// would reject. Maps for `newuidmap` and `newgidmap` are unchanged, because the helpers run in the host's
/// namespace.
fn in_own_namespace(caller: &Caller, maps: IdMaps) -> IdMaps {
    match maps.method {
        MapMethod::Direct => IdMaps {
            uid: maps.uid.split_by(&caller.own_uid_map),
            gid: maps.gid.split_by(&caller.own_gid_map),
            ..maps
        },
        _ => maps,
    }
}

/// Returns maps that contain only ID 0, mapped to the caller.
fn single(caller: &Caller) -> IdMaps {
    let map = |outside| {
        IdMap(vec![IdMapping {
            inside: 0,
            outside,
            count: 1,
        }])
    };
    IdMaps {
        uid: map(caller.uid),
        gid: map(caller.gid),
        method: MapMethod::SingleId,
    }
}

fn allowed(caller: &Caller, warnings: &mut Vec<String>) -> Result<Allowed, Failure> {
    let is_root = caller.uid == 0;
    if is_root && !caller.is_mighty {
        warnings.push(
            "running as root without the SETUID and SETGID capabilities, so containers will have only \
             user ID 0"
                .to_string(),
        );
        return Ok(Allowed::Nothing);
    }
    let lines = read_files(caller, warnings)?;
    let Some((uids, gids)) = lines else {
        return Ok(if is_root {
            of_own_namespace(caller, warnings)
        } else {
            warnings.push(not_found(caller));
            Allowed::Nothing
        });
    };
    check_ranges(caller, Kind::User, caller.uid, &uids, warnings)?;
    check_ranges(caller, Kind::Group, caller.gid, &gids, warnings)?;
    let method = if is_root {
        MapMethod::Direct
    } else {
        match find_helpers(&caller.helpers, warnings) {
            Some(method) => method,
            None => return Ok(Allowed::Nothing),
        }
    };
    Ok(Allowed::Ranges { uids, gids, method })
}

/// Returns all other IDs mapped in the current namespace. This applies to root without subordinate IDs, as in
/// nested containers and CI jobs.
fn of_own_namespace(caller: &Caller, warnings: &mut Vec<String>) -> Allowed {
    let uids = ranges::mapped_except(&caller.own_uid_map, caller.uid);
    let gids = ranges::mapped_except(&caller.own_gid_map, caller.gid);
    if uids.is_empty() && gids.is_empty() {
        warnings.push(
            "the current user namespace has only user ID 0, so containers will have no other IDs".to_string(),
        );
        return Allowed::Nothing;
    }
    Allowed::Ranges {
        uids,
        gids,
        method: MapMethod::Direct,
    }
}

/// Returns the caller's subordinate UID and GID ranges, or `None` if neither file lists the caller.
#[allow(clippy::type_complexity)]
fn read_files(
    caller: &Caller,
    warnings: &mut Vec<String>,
) -> Result<Option<(Vec<IdRange>, Vec<IdRange>)>, Failure> {
    let mut read = |kind, file| {
        ranges::of_user(caller, kind, file).inspect_err(|_| {
            warnings.push("cannot read /etc/subuid or /etc/subgid".to_string());
        })
    };
    let uids = read(Kind::User, &caller.subuid)?;
    let gids = read(Kind::Group, &caller.subgid)?;
    Ok((!uids.is_empty() || !gids.is_empty()).then_some((uids, gids)))
}

/// Rejects ranges that contain the caller's own ID, and warns about ranges that start below `MIN_SAFE_SUBID`.
fn check_ranges(
    caller: &Caller,
    kind: Kind,
    own: u32,
    have: &[IdRange],
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    for r in have {
        let text = ranges::show(&[*r]);
        if (r.start..r.end).contains(&own) {
            return Err(fail(format!(
                "{}: range {text} of {:?} includes the user's own ID {own}",
                kind.file(),
                caller.name
            ))
            .with_hint(format!(
                "give {:?} a range in {} that does not overlap any user or group ID on this host, such \
                 as {}",
                caller.name,
                kind.file(),
                ranges::SUGGESTED
            )));
        }
        if r.start < FIRST_SAFE {
            warnings.push(format!(
                "{}: range {text} of {:?} starts below {FIRST_SAFE}, so it may overlap the IDs of real \
                 users",
                kind.file(),
                caller.name
            ));
        }
    }
    Ok(())
}

fn find_helpers(helpers: &Helpers, warnings: &mut Vec<String>) -> Option<MapMethod> {
    if helpers.fallback {
        warnings.push("cannot find `newuidmap` or `newgidmap` in PATH".to_string());
    }
    match (&helpers.newuidmap, &helpers.newgidmap) {
        (Some(newuidmap), Some(newgidmap)) => Some(MapMethod::Helpers {
            newuidmap: newuidmap.clone(),
            newgidmap: newgidmap.clone(),
        }),
        _ => {
            warnings.push(format!(
                "cannot find `newuidmap` or `newgidmap`, so containers will have only user ID 0; to fix \
                 this, run: {PACKAGES}"
            ));
            None
        }
    }
}

fn not_found(caller: &Caller) -> String {
    format!(
        "cannot find the user {:?} in /etc/subuid and /etc/subgid, so containers will have only user ID \
         0; to fix this, run: {}",
        caller.name,
        remedy(&caller.name)
    )
}

/// Returns the shell command that assigns subordinate IDs to the user `name`.
pub fn remedy(name: &str) -> String {
    let range = ranges::SUGGESTED;
    format!("sudo usermod --add-subuids {range} --add-subgids {range} {name}")
}

fn too_small(caller: &Caller, kind: Kind, required: &[IdRange], have: &[IdRange]) -> Failure {
    fail(format!(
        "too few {} (required [{}], allowed [{}])",
        kind.plural(),
        ranges::show(required),
        ranges::show(have)
    ))
    .with_hint(format!(
        "give {:?} more IDs in {} (at least {} in addition to ID 0), or list fewer IDs in the \
         container's `uids` and `gids` in vagga.yaml",
        caller.name,
        kind.file(),
        ranges::wanted(required)
    ))
}

fn check_lines(maps: &IdMaps) -> Result<(), Failure> {
    let lines = maps.uid.0.len().max(maps.gid.0.len());
    if lines <= MAX_LINES {
        return Ok(());
    }
    Err(fail(format!(
        "cannot set the uid/gid mappings: {lines} ID ranges exceed the kernel's limit of {MAX_LINES}"
    ))
    .with_hint("use fewer, larger ranges in `uids`, `gids`, /etc/subuid and /etc/subgid"))
}

#[cfg(test)]
mod tests;
