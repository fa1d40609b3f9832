//! Maps the user and group IDs inside a container to host IDs.
//!
//! ID 0 in the container is always the caller's effective ID. The other IDs in the container's `uids` and
//! `gids` are assigned to the caller's subordinate IDs in order, continuing across ranges. The mapping is a
//! pure function of [`CallingUser`]. Only [`CallingUser::read`] accesses the host.
//!
//! Without subordinate IDs, or without `newuidmap` and `newgidmap`, vagga uses *single-ID mode*, in which
//! only ID 0 exists. A container still runs in this mode, with a warning, if its `uids` and `gids` are within
//! the default range, because most programs never switch users. A container that requests IDs above 65535
//! fails.

mod caller;
pub mod configured_range;
mod mounts;
mod nested;
pub mod privileges;
mod ranges;

use std::cell::RefCell;
use std::fmt;

use sys::namespace::{self, IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};

use crate::failure::VaggaError;
use crate::host_packages::{self, HostPackage, IdMapHelperPrograms};
use crate::ids::configured_range::ConfiguredIdRange;

pub use caller::{CallingUser, SubordinateIdFile};
pub use mounts::{lock_mounts, start_with_locked_mounts};
pub use nested::{method_inside, translate_to_namespace};
pub use privileges::CommandUidAndGids;

/// Maximum number of lines in an ID map (`user_namespaces(7)`, since Linux 4.15).
const MAX_MAP_LINES: usize = 340;
/// Exclusive end of the default `uids` and `gids` range.
const DEFAULT_RANGE_END: u32 = 65536;
/// Lowest subordinate ID that is unlikely to collide with a real user of the host.
const MIN_SAFE_SUBID: u32 = 65536;

/// Hint for a root user who lacks `CAP_SETFCAP`. Without that capability, root cannot map even its own ID
/// (`user_namespaces(7)`, since Linux 5.12).
pub const MISSING_SETFCAP_HINT: &str = "root needs the SETFCAP capability to map itself into a container; grant it (docker: \
     --cap-add=SETFCAP), or run vagga as an ordinary user";

/// The UID and GID maps of a container, and the method used to write them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerIdMaps {
    pub uid: UserNamespaceIdMap,
    pub gid: UserNamespaceIdMap,
    /// The mechanism that writes the maps to the kernel.
    pub method: IdMapWriteMethod,
}

impl ContainerIdMaps {
    /// Returns `true` if only ID 0 is mapped, so that `chown(2)` and `setuid(2)` to other IDs cannot work.
    /// See [`sys::seccomp::fake_ownership`].
    pub fn is_single_id(&self) -> bool {
        self.method == IdMapWriteMethod::SingleId
    }

    /// Returns `true` if a container user maps to the host's root and can therefore access root's files.
    pub fn maps_host_root(&self) -> bool {
        self.uid.0.iter().any(|line| line.outside == 0)
    }

    /// Returns the supplementary groups to pass to [`set_ids`](sys::process::set_ids) for `user`, or
    /// `None` to keep the current groups.
    ///
    /// UID 0 in the container is the user who runs vagga. That user keeps their host groups unless
    /// `requested` lists other groups, because the host groups may grant access to shared directories. Host
    /// groups are not mapped in the container, so they can be kept or dropped but not assigned. If UID 0 is
    /// the host's root, the host groups are dropped because root does not need them.
    pub fn supplementary_groups<'a>(&self, user: u32, requested: &'a [u32]) -> Option<&'a [u32]> {
        let keep_host_groups = user == 0 && requested.is_empty() && !self.maps_host_root();
        (!keep_host_groups).then_some(requested)
    }

    /// Writes the maps for the user namespace of `pid`.
    pub fn write(&self, pid: i32) -> Result<(), VaggaError> {
        namespace::write_maps(pid, &self.uid, &self.gid, &self.method).map_err(|e| {
            fail(format!("cannot set the uid/gid mappings: {e}")).with_hint(match self.method {
                IdMapWriteMethod::Helpers { .. } => {
                    "newuidmap and newgidmap must be setuid root or have file capabilities, and their \
                     file system must not be mounted nosuid; `vagga doctor` checks this"
                }
                IdMapWriteMethod::SingleId if self.maps_host_root() => MISSING_SETFCAP_HINT,
                _ => "run `vagga doctor`",
            })
        })
    }
}

/// Returns the ID maps for a container with the given `uids` and `gids`.
///
/// If this function fails, warnings about the user's subordinate IDs are logged immediately. Otherwise the
/// warnings are deferred until `log_deferred_warnings`, so that they appear during builds and not on every
/// run.
///
/// Fails with exit code 121 if `/etc/subuid` or `/etc/subgid` is malformed, a range contains the caller's own
/// ID, or there are too few IDs.
pub fn maps_for(
    uids: &[ConfiguredIdRange],
    gids: &[ConfiguredIdRange],
) -> Result<ContainerIdMaps, VaggaError> {
    let mut warnings = Vec::new();
    let result = with_caller(|caller| compute_maps(caller, uids, gids, &mut warnings));
    match &result {
        Ok(_) => DEFERRED_WARNINGS.with_borrow_mut(|deferred| deferred.append(&mut warnings)),
        Err(_) => warn_once(&warnings),
    }
    result
}

/// A problem that limits the ID maps but does not prevent containers from running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdMapWarning {
    /// Neither `/etc/subuid` nor `/etc/subgid` lists the user.
    NoSubordinateIds { user: String },
    /// Any other problem, with its message.
    Other(String),
}

impl fmt::Display for IdMapWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IdMapWarning::NoSubordinateIds { user } => write!(
                f,
                "cannot find the user {user:?} in /etc/subuid and /etc/subgid, so containers will have \
                 only user ID 0; to fix this, run: {}",
                add_subids_command(user)
            ),
            IdMapWarning::Other(message) => f.write_str(message),
        }
    }
}

thread_local!(static DEFERRED_WARNINGS: RefCell<Vec<IdMapWarning>> = const { RefCell::new(Vec::new()) });

/// Logs the deferred ID map warnings, each at most once per process. Called when a build starts.
pub fn log_deferred_warnings() {
    warn_once(&DEFERRED_WARNINGS.take());
}

/// Returns maps that cover all available IDs, so that the files of any container can be deleted. ID 0 maps to
/// the caller and every other ID maps to itself. For root, this is the identity map.
pub fn maximal_maps() -> Result<ContainerIdMaps, VaggaError> {
    let mut warnings = Vec::new();
    let result = with_caller(|caller| compute_maximal_maps(caller, &mut warnings));
    if result.is_err() {
        warn_once(&warnings);
    }
    result
}

/// Returns the UID and GID maps of `maps`, with their outside IDs translated to the parent of the current
/// user namespace. The result is the same whether vagga runs on the host or nested inside a `!CapsuleCommand`
/// container.
pub fn to_parent_namespace(maps: &ContainerIdMaps) -> (UserNamespaceIdMap, UserNamespaceIdMap) {
    with_caller(|caller| {
        (
            translate_outside(&maps.uid, &caller.own_uid_map),
            translate_outside(&maps.gid, &caller.own_gid_map),
        )
    })
}

/// Translates the outside IDs of `map` to the next outer user namespace. `namespace_map` is the ID map of the
/// namespace that those outside IDs belong to.
fn translate_outside(map: &UserNamespaceIdMap, namespace_map: &UserNamespaceIdMap) -> UserNamespaceIdMap {
    let mut map = map.split_by(namespace_map);
    for line in &mut map.0 {
        line.outside = namespace_map.to_outside(line.outside).unwrap_or(line.outside);
    }
    map
}

/// Calls `f` with the caller's ID information, which is read at most once per process.
fn with_caller<T>(f: impl FnOnce(&CallingUser) -> T) -> T {
    thread_local!(static CALLER: CallingUser = CallingUser::read());
    CALLER.with(f)
}

fn warn_once(warnings: &[IdMapWarning]) {
    thread_local!(static LOGGED: RefCell<Vec<IdMapWarning>> = const { RefCell::new(Vec::new()) });
    LOGGED.with_borrow_mut(|logged| {
        for warning in warnings {
            if !logged.contains(warning) {
                log::warn!("{warning}");
                logged.push(warning.clone());
            }
        }
    });
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}

/// Selects user or group IDs. The distinction affects only the names in messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubordinateIdKind {
    User,
    Group,
}

impl SubordinateIdKind {
    fn file(self) -> &'static str {
        match self {
            SubordinateIdKind::User => "/etc/subuid",
            SubordinateIdKind::Group => "/etc/subgid",
        }
    }

    fn plural(self) -> &'static str {
        match self {
            SubordinateIdKind::User => "subuids",
            SubordinateIdKind::Group => "subgids",
        }
    }
}

/// The IDs that the caller may map in addition to its own.
enum MappableSubordinateIds {
    /// No other IDs, which results in single-ID mode.
    Nothing,
    /// The available ranges, in allocation order.
    Ranges {
        uids: Vec<ConfiguredIdRange>,
        gids: Vec<ConfiguredIdRange>,
        method: IdMapWriteMethod,
    },
}

/// Computes the UID and GID maps of a container for `caller`. Unlike [`maps_for`], this function does no I/O.
pub fn compute_maps(
    caller: &CallingUser,
    uids: &[ConfiguredIdRange],
    gids: &[ConfiguredIdRange],
    warnings: &mut Vec<IdMapWarning>,
) -> Result<ContainerIdMaps, VaggaError> {
    let maps = match mappable_ids(caller, warnings)? {
        MappableSubordinateIds::Nothing => {
            for (kind, ranges) in [(SubordinateIdKind::User, uids), (SubordinateIdKind::Group, gids)] {
                if ranges.iter().any(|r| r.end > DEFAULT_RANGE_END) {
                    return Err(too_few_ids_error(caller, kind, ranges, &[]));
                }
            }
            return Ok(single_id_maps(caller));
        }
        MappableSubordinateIds::Ranges {
            uids: available_uids,
            gids: available_gids,
            method,
        } => ContainerIdMaps {
            uid: ranges::allocate(caller.uid, uids, &available_uids)
                .ok_or_else(|| too_few_ids_error(caller, SubordinateIdKind::User, uids, &available_uids))?,
            gid: ranges::allocate(caller.gid, gids, &available_gids)
                .ok_or_else(|| too_few_ids_error(caller, SubordinateIdKind::Group, gids, &available_gids))?,
            method,
        },
    };
    let maps = split_for_current_namespace(caller, maps);
    check_line_count(&maps)?;
    Ok(maps)
}

/// Computes the UID and GID maps that cover all IDs available to `caller`. Unlike `maximal_maps`, this
/// function does no I/O.
pub fn compute_maximal_maps(
    caller: &CallingUser,
    warnings: &mut Vec<IdMapWarning>,
) -> Result<ContainerIdMaps, VaggaError> {
    let maps = match mappable_ids(caller, warnings)? {
        MappableSubordinateIds::Nothing => single_id_maps(caller),
        MappableSubordinateIds::Ranges { uids, gids, method } => ContainerIdMaps {
            uid: ranges::identity(caller.uid, &uids),
            gid: ranges::identity(caller.gid, &gids),
            method,
        },
    };
    let maps = split_for_current_namespace(caller, maps);
    check_line_count(&maps)?;
    Ok(maps)
}

/// Splits the ranges in `maps` so that none spans two ranges of the current user namespace's ID map, because
/// the kernel would reject such a range. Only maps that vagga writes itself are split. Maps for `newuidmap`
/// and `newgidmap` are unchanged, because those programs run in the host's namespace.
fn split_for_current_namespace(caller: &CallingUser, maps: ContainerIdMaps) -> ContainerIdMaps {
    match maps.method {
        IdMapWriteMethod::Direct => ContainerIdMaps {
            uid: maps.uid.split_by(&caller.own_uid_map),
            gid: maps.gid.split_by(&caller.own_gid_map),
            ..maps
        },
        _ => maps,
    }
}

/// Returns maps that contain only ID 0, mapped to the caller.
fn single_id_maps(caller: &CallingUser) -> ContainerIdMaps {
    let map = |outside| {
        UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside,
            count: 1,
        }])
    };
    ContainerIdMaps {
        uid: map(caller.uid),
        gid: map(caller.gid),
        method: IdMapWriteMethod::SingleId,
    }
}

fn mappable_ids(
    caller: &CallingUser,
    warnings: &mut Vec<IdMapWarning>,
) -> Result<MappableSubordinateIds, VaggaError> {
    let is_root = caller.uid == 0;
    if is_root && !caller.can_map_other_ids {
        warnings.push(IdMapWarning::Other(
            "running as root without the SETUID and SETGID capabilities, so containers will have only \
             user ID 0; if their programs switch users, grant vagga both capabilities"
                .to_string(),
        ));
        return Ok(MappableSubordinateIds::Nothing);
    }
    let lines = subordinate_ranges(caller, warnings)?;
    let Some((uids, gids)) = lines else {
        return Ok(if is_root {
            ids_of_current_namespace(caller, warnings)
        } else {
            warnings.push(IdMapWarning::NoSubordinateIds {
                user: caller.name.clone(),
            });
            MappableSubordinateIds::Nothing
        });
    };
    check_ranges(caller, SubordinateIdKind::User, caller.uid, &uids, warnings)?;
    check_ranges(caller, SubordinateIdKind::Group, caller.gid, &gids, warnings)?;
    let method = if is_root {
        IdMapWriteMethod::Direct
    } else {
        match helper_method(&caller.helpers, warnings) {
            Some(method) => method,
            None => return Ok(MappableSubordinateIds::Nothing),
        }
    };
    Ok(MappableSubordinateIds::Ranges { uids, gids, method })
}

/// Returns all IDs that are mapped in the current user namespace, except the caller's own. These IDs are used
/// when root has no subordinate IDs, as in nested containers and CI jobs.
fn ids_of_current_namespace(
    caller: &CallingUser,
    warnings: &mut Vec<IdMapWarning>,
) -> MappableSubordinateIds {
    let uids = ranges::mapped_except(&caller.own_uid_map, caller.uid);
    let gids = ranges::mapped_except(&caller.own_gid_map, caller.gid);
    if uids.is_empty() && gids.is_empty() {
        warnings.push(IdMapWarning::Other(
            "the current user namespace has only user ID 0, so containers will have no other IDs; if \
             their programs switch users, run vagga outside this namespace or map more IDs into it"
                .to_string(),
        ));
        return MappableSubordinateIds::Nothing;
    }
    MappableSubordinateIds::Ranges {
        uids,
        gids,
        method: IdMapWriteMethod::Direct,
    }
}

/// Returns the caller's subordinate UID and GID ranges, or `None` if neither file lists the caller.
#[allow(clippy::type_complexity)]
fn subordinate_ranges(
    caller: &CallingUser,
    warnings: &mut Vec<IdMapWarning>,
) -> Result<Option<(Vec<ConfiguredIdRange>, Vec<ConfiguredIdRange>)>, VaggaError> {
    let mut read = |kind, file| {
        ranges::caller_ranges(caller, kind, file).inspect_err(|_| {
            warnings.push(IdMapWarning::Other(
                "cannot read /etc/subuid or /etc/subgid".to_string(),
            ));
        })
    };
    let uids = read(SubordinateIdKind::User, &caller.subuid)?;
    let gids = read(SubordinateIdKind::Group, &caller.subgid)?;
    Ok((!uids.is_empty() || !gids.is_empty()).then_some((uids, gids)))
}

/// Rejects ranges that contain the caller's own ID, and warns about ranges that start below `MIN_SAFE_SUBID`.
fn check_ranges(
    caller: &CallingUser,
    kind: SubordinateIdKind,
    caller_id: u32,
    available: &[ConfiguredIdRange],
    warnings: &mut Vec<IdMapWarning>,
) -> Result<(), VaggaError> {
    for r in available {
        let text = ranges::format_ranges(&[*r]);
        if (r.start..r.end).contains(&caller_id) {
            return Err(fail(format!(
                "{}: range {text} of {:?} includes the user's own ID {caller_id}",
                kind.file(),
                caller.name
            ))
            .with_hint(format!(
                "give {:?} a range in {} that does not overlap any user or group ID on this host, such \
                 as {}",
                caller.name,
                kind.file(),
                ranges::SUGGESTED_RANGE
            )));
        }
        if r.start < MIN_SAFE_SUBID {
            warnings.push(IdMapWarning::Other(format!(
                "{}: range {text} of {:?} starts below {MIN_SAFE_SUBID}, so it may overlap the IDs of \
                 real users; as root, move the range in that file to unused IDs, which usually start at \
                 100000",
                kind.file(),
                caller.name
            )));
        }
    }
    Ok(())
}

fn helper_method(
    helpers: &IdMapHelperPrograms,
    warnings: &mut Vec<IdMapWarning>,
) -> Option<IdMapWriteMethod> {
    if helpers.fallback {
        warnings.push(IdMapWarning::Other(
            "cannot find `newuidmap` or `newgidmap` in PATH".to_string(),
        ));
    }
    match (&helpers.newuidmap, &helpers.newgidmap) {
        (Some(newuidmap), Some(newgidmap)) => Some(IdMapWriteMethod::Helpers {
            newuidmap: newuidmap.clone(),
            newgidmap: newgidmap.clone(),
        }),
        _ => {
            warnings.push(IdMapWarning::Other(format!(
                "cannot find `newuidmap` or `newgidmap`, so containers will have only user ID 0; to fix \
                 this, run: {}",
                host_packages::install_command(&[HostPackage::IdMapHelpers])
            )));
            None
        }
    }
}

/// Returns the steps that take the caller out of single-ID mode.
pub fn more_ids_hint() -> String {
    with_caller(|caller| {
        if caller.uid == 0 {
            return "run vagga with the capabilities SETUID and SETGID, in a user namespace that has 65,536 IDs".into();
        }
        let mut commands = Vec::new();
        if HostPackage::IdMapHelpers.find().is_none() {
            commands.push(host_packages::install_command(&[]));
        }
        if !matches!(subordinate_ranges(caller, &mut Vec::new()), Ok(Some(_))) {
            commands.push(add_subids_command(&caller.name));
        }
        commands.join(" && ")
    })
}

/// Returns the shell command that assigns subordinate IDs to the user `name`.
pub fn add_subids_command(name: &str) -> String {
    let range = ranges::SUGGESTED_RANGE;
    format!("sudo usermod --add-subuids {range} --add-subgids {range} {name}")
}

fn too_few_ids_error(
    caller: &CallingUser,
    kind: SubordinateIdKind,
    required: &[ConfiguredIdRange],
    available: &[ConfiguredIdRange],
) -> VaggaError {
    fail(format!(
        "too few {} (extra IDs that your user may map into containers): the container requires [{}], but \
         your user is only allowed [{}]",
        kind.plural(),
        ranges::format_ranges(required),
        ranges::format_ranges(available)
    ))
    .with_hint(format!(
        "give {:?} more IDs in {} (at least {} in addition to ID 0), or list fewer IDs in the \
         container's `uids` and `gids` in vagga.yaml",
        caller.name,
        kind.file(),
        ranges::count_requested(required)
    ))
}

fn check_line_count(maps: &ContainerIdMaps) -> Result<(), VaggaError> {
    let lines = maps.uid.0.len().max(maps.gid.0.len());
    if lines <= MAX_MAP_LINES {
        return Ok(());
    }
    Err(fail(format!(
        "cannot set the uid/gid mappings: {lines} ID ranges exceed the kernel's limit of {MAX_MAP_LINES}"
    ))
    .with_hint("use fewer, larger ranges in `uids`, `gids`, /etc/subuid and /etc/subgid"))
}

#[cfg(test)]
mod tests;
