//! Selects the cgroup hierarchies to use. In each of them, locates and creates the lithos slice, the parent
//! cgroup of all containers.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::layout::{self, CgroupMount, SUPERVISOR_CGROUP};
use super::{
    CgroupDetectionOptions, CgroupVersion, DEFAULT_CONTROLLERS, ProcfsCgroupFileContents, control,
    invalid_input,
};
use crate::fs::with_path_context;
use crate::path::ConfinedRootDir;

/// Permissions of newly created cgroup directories.
const CGROUP_DIR_MODE: u32 = 0o755;

/// A mounted cgroup hierarchy and the location in it of the lithos slice (the parent cgroup of all
/// containers).
#[derive(Debug)]
pub struct CgroupHierarchy {
    pub version: CgroupVersion,
    /// Controllers whose limits are set in this hierarchy, by their v2 names (`cpu`, `memory`, `io`, `pids`
    /// and so on).
    pub controllers: Vec<String>,
    /// Whether the hierarchy accounts for or limits resources, rather than only grouping processes.
    pub tracks_resources: bool,
    /// The directory on which the hierarchy is mounted.
    mount_root: ConfinedRootDir,
    /// The cgroup that contains the lithos slice (the parent cgroup of all containers), relative to
    /// `mount_root`. Empty if that cgroup is `mount_root` itself.
    base: PathBuf,
    slice_name: String,
    /// Whether `lithos_tree` stays in the cgroup of its systemd unit, so that the journal attributes its messages to it.
    stays_in_unit: bool,
}

/// Returns the hierarchies that provide the requested controllers, and the controllers that no hierarchy
/// provides.
pub fn select(
    options: &CgroupDetectionOptions<'_>,
    sources: &ProcfsCgroupFileContents,
) -> io::Result<(Vec<CgroupHierarchy>, Vec<String>)> {
    let mounts = layout::parse_mounts(&sources.mountinfo);
    let mut hierarchies = Vec::new();
    let mut remaining: Vec<String> = match options.controllers {
        [] => DEFAULT_CONTROLLERS.map(String::from).to_vec(),
        named => named.to_vec(),
    };
    for mount in mounts.iter().filter(|mount| mount.version == CgroupVersion::V1) {
        let (provided, elsewhere) = remaining
            .into_iter()
            .partition(|controller| has_controller(mount, controller));
        remaining = elsewhere;
        if !provided.is_empty() {
            hierarchies.push(CgroupHierarchy::v1(mount, provided, options, sources)?);
        }
    }
    if let Some(mount) = mounts.iter().find(|mount| mount.version == CgroupVersion::V2) {
        match CgroupHierarchy::v2(mount, &mut remaining, options, sources) {
            Ok(branch) => hierarchies.push(branch),
            // Ignore a failure of the v2 hierarchy if v1 hierarchies were found, because those are
            // sufficient.
            Err(_) if !hierarchies.is_empty() => {}
            Err(e) => return Err(e),
        }
    }
    validate_selection(options, hierarchies, remaining)
}

/// Returns the v1 hierarchy that has the freezer controller.
pub fn find_v1_freezer(
    options: &CgroupDetectionOptions<'_>,
    sources: &ProcfsCgroupFileContents,
) -> Option<CgroupHierarchy> {
    let mounts = layout::parse_mounts(&sources.mountinfo);
    let mount = mounts.iter().find(|mount| has_controller(mount, "freezer"))?;
    CgroupHierarchy::v1(mount, Vec::new(), options, sources).ok()
}

/// Fails if no hierarchy was found or if an explicitly configured controller is missing.
fn validate_selection(
    options: &CgroupDetectionOptions<'_>,
    hierarchies: Vec<CgroupHierarchy>,
    remaining: Vec<String>,
) -> io::Result<(Vec<CgroupHierarchy>, Vec<String>)> {
    if hierarchies.is_empty() {
        return Err(invalid_input(
            "no cgroup file system is mounted; mount cgroup2 on /sys/fs/cgroup, or set `cgroup-name: null` in \
             the master file to run without cgroups"
                .into(),
        ));
    }
    if let ([_, ..], Some(missing)) = (options.controllers, remaining.first()) {
        return Err(invalid_input(format!(
            "the cgroup controller {missing:?} is not available on this host; remove it from \
             cgroup-controllers in the master file"
        )));
    }
    Ok((hierarchies, remaining))
}

/// Returns whether `mount` provides `controller`. The value `name` matches any named hierarchy, such as
/// `name=systemd`.
fn has_controller(mount: &CgroupMount, controller: &str) -> bool {
    match controller {
        "name" => mount.controllers.iter().any(|c| c.starts_with("name=")),
        controller => mount.controllers.iter().any(|c| c == controller),
    }
}

/// Returns the v2 name of a v1 controller, or `None` if v2 provides the feature without a controller.
fn v2_controller_name(controller: &str) -> Option<&str> {
    match controller {
        "blkio" => Some("io"),
        "cpuacct" => Some("cpu"),
        "freezer" | "name" => None,
        other if other.starts_with("name=") => None,
        other => Some(other),
    }
}

impl CgroupHierarchy {
    fn v1(
        mount: &CgroupMount,
        provided: Vec<String>,
        options: &CgroupDetectionOptions<'_>,
        sources: &ProcfsCgroupFileContents,
    ) -> io::Result<CgroupHierarchy> {
        let path = layout::cgroup_path_in(&sources.init_cgroups, mount).unwrap_or("/");
        let init_cgroup =
            layout::relative_to_mount(mount, path).ok_or_else(|| outside_mount_error(mount, path))?;
        let base = layout::base(&init_cgroup, options.name)
            .unwrap_or(&init_cgroup)
            .to_path_buf();
        // `cpuacct` may have its own hierarchy, but it only does accounting and sets no limits.
        let limits = |c: &String| {
            (c != "cpuacct")
                .then(|| v2_controller_name(c).map(String::from))
                .flatten()
        };
        Ok(CgroupHierarchy {
            tracks_resources: provided.iter().any(|c| c != "name" && !c.starts_with("name=")),
            version: CgroupVersion::V1,
            controllers: provided.iter().filter_map(limits).collect(),
            mount_root: open_mount_point(mount)?,
            base,
            slice_name: options.name.to_string(),
            stays_in_unit: false,
        })
    }

    fn v2(
        mount: &CgroupMount,
        remaining: &mut Vec<String>,
        options: &CgroupDetectionOptions<'_>,
        sources: &ProcfsCgroupFileContents,
    ) -> io::Result<CgroupHierarchy> {
        let mut branch = CgroupHierarchy {
            tracks_resources: false,
            version: CgroupVersion::V2,
            controllers: Vec::new(),
            mount_root: open_mount_point(mount)?,
            base: PathBuf::new(),
            slice_name: options.name.to_string(),
            stays_in_unit: false,
        };
        branch.base = branch.base_v2(mount, sources)?;
        let cgroup_of = |memberships| layout::cgroup_path_in(memberships, mount).unwrap_or_default();
        branch.stays_in_unit = cgroup_of(&sources.init_cgroups).ends_with("/init.scope")
            && cgroup_of(&sources.process_cgroups).ends_with(".service");
        let offered = branch.read(&branch.base, "cgroup.controllers")?;
        let offered: Vec<&str> = offered.split_whitespace().collect();
        remaining.retain(|controller| match v2_controller_name(controller) {
            None => false,
            Some(name) if offered.contains(&name) => {
                if !branch.controllers.iter().any(|c| c == name) {
                    branch.controllers.push(name.to_string());
                }
                false
            }
            Some(_) => true,
        });
        branch.tracks_resources = !branch.controllers.is_empty();
        Ok(branch)
    }

    /// Returns the v2 cgroup in which to create the lithos slice (the parent cgroup of all containers). The
    /// first matching rule applies:
    ///
    /// 1. If the process is already in the slice or in a cgroup named `supervisor`, return the cgroup that
    ///    contains the slice or the `supervisor` cgroup.
    /// 2. If the process is alone in its cgroup and PID 1 is not systemd, return the process's cgroup.
    /// 3. Return the root cgroup of the host or container.
    fn base_v2(&self, mount: &CgroupMount, sources: &ProcfsCgroupFileContents) -> io::Result<PathBuf> {
        let path = layout::cgroup_path_in(&sources.process_cgroups, mount).unwrap_or("/");
        let process_cgroup =
            layout::relative_to_mount(mount, path).ok_or_else(|| outside_mount_error(mount, path))?;
        if let Some(base) = layout::base(&process_cgroup, &self.slice_name) {
            return Ok(base.to_path_buf());
        }
        let path = layout::cgroup_path_in(&sources.init_cgroups, mount).unwrap_or("/");
        let init_cgroup = layout::relative_to_mount(mount, path).unwrap_or_default();
        let root = layout::without_init_scope(&init_cgroup);
        let members = control::member_pids(self.open_cgroup(&process_cgroup)?.as_fd());
        // Under systemd, do not create the containers' parent cgroup inside the unit's own cgroup, even if
        // the unit is delegated. While containers run below the unit's cgroup, systemd could not start a new
        // `lithos_tree` in it. To keep the containers inside the unit, `lithos_tree` must start in the unit's
        // child cgroup `supervisor`. That case is handled above.
        if members.is_ok_and(|pids| pids == [sources.pid]) && root == init_cgroup {
            return Ok(process_cgroup);
        }
        Ok(layout::base(root, &self.slice_name).unwrap_or(root).to_path_buf())
    }

    /// Returns the path of the lithos slice (the parent cgroup of all containers), relative to the
    /// hierarchy's mount point.
    pub fn slice_path(&self) -> PathBuf {
        self.base.join(&self.slice_name)
    }

    /// Returns the name of the directory on which the hierarchy is mounted.
    pub fn mount_name(&self) -> String {
        let name = self.mount_root.path().file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Returns the full path of the container cgroup named `scope`, for use in error messages.
    pub fn scope_path(&self, scope: &str) -> PathBuf {
        self.mount_root.path().join(self.slice_path()).join(scope)
    }

    /// Creates the cgroup `name` inside the parent cgroup `slice`. Returns `false` if it already exists.
    pub fn create_child(&self, slice: &ConfinedRootDir, name: &str) -> io::Result<bool> {
        match slice.mkdir(name, CGROUP_DIR_MODE) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(e) => Err(with_path_context(e, "create cgroup", &self.scope_path(name))),
        }
    }

    /// Copies the allowed CPUs and NUMA memory nodes from the cgroup `parent` to its child `group`, if the
    /// child has none. A v1 cpuset accepts no processes until both are set (`cgroup-v1/cpusets.rst`).
    pub fn inherit_cpuset(&self, parent: &ConfinedRootDir, group: &ConfinedRootDir) -> io::Result<()> {
        if self.version == CgroupVersion::V2 || !self.controllers.iter().any(|c| c == "cpuset") {
            return Ok(());
        }
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if control::read(group.as_fd(), file)?.trim().is_empty() {
                let inherited = control::read(parent.as_fd(), file)?;
                control::write(group.as_fd(), file, inherited.trim()).map_err(|e| {
                    with_path_context(
                        e,
                        &format!("write {:?} to {file} in", inherited.trim()),
                        group.path(),
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Returns whether the `io.cost` controller, which enforces I/O weights, is enabled for any disk.
    pub fn is_io_cost_enabled(&self) -> bool {
        let qos = control::read(self.mount_root.as_fd(), "io.cost.qos");
        qos.is_ok_and(|text| text.contains("enable=1"))
    }

    /// Opens the directory of the lithos slice (the parent cgroup of all containers).
    pub fn open_slice(&self) -> io::Result<ConfinedRootDir> {
        self.mount_root.subroot(self.slice_path())
    }

    /// Opens the lithos slice, or else its child `subslice`.
    pub fn open_parent(&self, subslice: Option<&str>) -> io::Result<ConfinedRootDir> {
        let mut path = self.slice_path();
        path.extend(subslice);
        self.mount_root.subroot(path)
    }

    /// Makes the limits of `subslice`, a child of the lithos slice, apply to its own children.
    pub fn prepare_for_children(&self, subslice: &str) -> io::Result<()> {
        let path = self.slice_path().join(subslice);
        match self.version {
            CgroupVersion::V1 if self.controllers.iter().any(|c| c == "memory") => {
                self.write(&path, "memory.use_hierarchy", "1")
            }
            CgroupVersion::V2 if self.tracks_resources => self.enable_subtree_controllers(&path),
            _ => Ok(()),
        }
    }

    /// Returns the names of the cgroups directly inside the lithos slice or its child `subslice`. Returns an empty
    /// list if that cgroup does not exist.
    pub fn child_names(&self, subslice: Option<&str>) -> io::Result<Vec<String>> {
        let slice = match self.open_parent(subslice) {
            Err(e) if control::is_not_found(&e) => return Ok(Vec::new()),
            slice => slice?,
        };
        let names = control::children(slice.resolve_parent(Path::new("."))?.dir())?;
        Ok(names
            .into_iter()
            .filter_map(|name| name.into_string().ok())
            .collect())
    }

    /// Returns the PIDs in the cgroup of the supervisor `lithos_tree`, excluding processes in the cgroups of
    /// containers.
    pub fn supervisor_pids(&self) -> io::Result<Vec<i32>> {
        let slice = self.open_slice()?;
        let group = match self.version {
            CgroupVersion::V1 => slice,
            CgroupVersion::V2 => slice.subroot(SUPERVISOR_CGROUP)?,
        };
        let dir = group.open_dir(".")?;
        control::member_pids(dir.as_fd())
    }

    /// Creates the lithos slice (the parent cgroup of all containers). On cgroup v2, also enables the
    /// controllers in the `cgroup.subtree_control` files of the slice and its parent.
    pub fn prepare(&self) -> io::Result<()> {
        self.create_slice()?;
        match self.version {
            CgroupVersion::V1 => Ok(()),
            CgroupVersion::V2 => self
                .enable_subtree_controllers(&self.base)
                .and_then(|()| self.enable_subtree_controllers(&self.slice_path())),
        }
    }

    /// Creates the lithos slice (the parent cgroup of all containers) and moves this process into it. On
    /// cgroup v2, the process moves into the slice's child cgroup `supervisor` instead, unless it is in a
    /// systemd service. The process must be single-threaded.
    pub fn enter(&self) -> io::Result<()> {
        if self.version == CgroupVersion::V2 {
            // Remove the `supervisor` cgroup so that it is created anew. A previous `lithos_tree` may have
            // been killed through this cgroup's `cgroup.kill` file. After that, the kernel kills every
            // process that is spawned from this cgroup into another one (see the `cgroup` field of
            // `process::ForkOptions`). The removal fails if the cgroup contains a process.
            let _ = self.mount_root.rmdir(self.slice_path().join(SUPERVISOR_CGROUP));
        }
        self.create_slice()?;
        match self.version {
            // Move only the calling thread, through the `tasks` file. Moving a whole process blocks all forks
            // on the host until the move completes.
            CgroupVersion::V1 => self.write(&self.slice_path(), "tasks", "0"),
            CgroupVersion::V2 if self.stays_in_unit => self.prepare(),
            CgroupVersion::V2 => self.move_to_supervisor_cgroup().and_then(|()| self.prepare()),
        }
    }

    /// Returns whether the base is a systemd service's cgroup that has no lithos slice yet.
    pub fn is_in_unused_service(&self) -> bool {
        self.version == CgroupVersion::V2
            && self
                .base
                .extension()
                .is_some_and(|extension| extension == "service")
            && self.open_slice().is_err_and(|e| control::is_not_found(&e))
    }

    pub fn move_to_base(&self) -> io::Result<()> {
        self.write(&self.base, "cgroup.procs", "0")
    }

    fn create_slice(&self) -> io::Result<()> {
        match self.mount_root.mkdir(self.slice_path(), CGROUP_DIR_MODE) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                return Err(with_path_context(e, "create cgroup", &self.scope_path("")));
            }
            _ => {}
        }
        match self.version {
            CgroupVersion::V1 => self.inherit_cpuset(&self.open_cgroup(&self.base)?, &self.open_slice()?),
            CgroupVersion::V2 => self
                .create_child(&self.open_slice()?, SUPERVISOR_CGROUP)
                .map(drop),
        }
    }

    /// Moves this process into the `supervisor` cgroup, because a v2 cgroup that enables controllers for its
    /// children cannot contain processes.
    fn move_to_supervisor_cgroup(&self) -> io::Result<()> {
        self.write(&self.slice_path().join(SUPERVISOR_CGROUP), "cgroup.procs", "0")
    }

    /// Enables this hierarchy's controllers for the children of `group`.
    fn enable_subtree_controllers(&self, group: &Path) -> io::Result<()> {
        let enabled = self.read(group, "cgroup.subtree_control")?;
        let missing = |c: &&String| !enabled.split_whitespace().any(|name| name == c.as_str());
        for controller in self.controllers.iter().filter(missing) {
            let value = format!("+{controller}");
            match self.write(group, "cgroup.subtree_control", &value) {
                Err(e) if e.kind() == io::ErrorKind::ResourceBusy => {
                    self.move_out_and_enable_controller(group, &value)?
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Moves this process out of `group` and retries enabling a controller. Fails if `group` contains other
    /// processes.
    fn move_out_and_enable_controller(&self, group: &Path, value: &str) -> io::Result<()> {
        self.move_to_supervisor_cgroup()?;
        self.write(group, "cgroup.subtree_control", value).map_err(|e| {
            let text = format!(
                "{e}: this cgroup contains other processes; start lithos_tree in its own cgroup (a systemd \
                 unit with Delegate=yes), or set `cgroup-name: null` in the master file to run without cgroups"
            );
            io::Error::new(e.kind(), text)
        })
    }

    fn open_cgroup(&self, path: &Path) -> io::Result<ConfinedRootDir> {
        self.mount_root
            .subroot(path)
            .map_err(|e| with_path_context(e, "open cgroup", &self.mount_root.path().join(path)))
    }

    fn write(&self, group: &Path, file: &str, value: &str) -> io::Result<()> {
        control::write(self.open_cgroup(group)?.as_fd(), file, value).map_err(|e| {
            let path = self.mount_root.path().join(group).join(file);
            with_path_context(e, &format!("write {value:?} to"), &path)
        })
    }

    pub fn read(&self, group: &Path, file: &str) -> io::Result<String> {
        control::read(self.open_cgroup(group)?.as_fd(), file)
            .map_err(|e| with_path_context(e, "read", &self.mount_root.path().join(group).join(file)))
    }
}

#[cfg(test)]
impl CgroupHierarchy {
    /// Removes the lithos slice (the parent cgroup of all containers) and all cgroups below it.
    pub fn remove_slice(&self) {
        let base = self.open_cgroup(&self.base).unwrap();
        control::remove(base.as_fd(), std::ffi::OsStr::new(&self.slice_name)).unwrap();
    }
}

fn open_mount_point(mount: &CgroupMount) -> io::Result<ConfinedRootDir> {
    ConfinedRootDir::open(&mount.mount_point).map_err(|e| with_path_context(e, "open", &mount.mount_point))
}

fn outside_mount_error(mount: &CgroupMount, path: &str) -> io::Error {
    invalid_input(format!(
        "cgroup {path:?} is outside the hierarchy mounted on {:?}; mount the hierarchy again in this namespace",
        mount.mount_point
    ))
}
