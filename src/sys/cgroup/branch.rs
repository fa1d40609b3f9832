//! Selects the cgroup hierarchies to use, and locates and creates the lithos slice in each of them.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::layout::{self, Mount, SUPERVISOR};
use super::{control, invalid, Options, Sources, Version, DEFAULT_CONTROLLERS};
use crate::sys::fs::explain;
use crate::sys::path::Root;

/// Permissions of newly created cgroup directories.
const MODE: u32 = 0o755;

/// A mounted cgroup hierarchy and the location of the lithos slice in it.
#[derive(Debug)]
pub struct Branch {
    pub version: Version,
    /// Controllers whose limits are set in this hierarchy, by their v2 names (`cpu`, `memory`, `io`, `pids`
    /// and so on).
    pub controllers: Vec<String>,
    /// Whether the hierarchy accounts for or limits resources, rather than only grouping processes.
    pub measures: bool,
    /// The directory on which the hierarchy is mounted.
    top: Root,
    /// The slice's parent cgroup, relative to `mount_root`. Empty if the parent is `mount_root` itself.
    base: PathBuf,
    name: String,
}

/// Returns the hierarchies that provide the requested controllers, and the controllers that no hierarchy
/// provides.
pub fn select(options: &Options<'_>, sources: &Sources) -> io::Result<(Vec<Branch>, Vec<String>)> {
    let mounts = layout::mounts(&sources.mountinfo);
    let mut branches = Vec::new();
    let mut rest: Vec<String> = match options.controllers {
        [] => DEFAULT_CONTROLLERS.map(String::from).to_vec(),
        named => named.to_vec(),
    };
    for mount in mounts.iter().filter(|mount| mount.version == Version::One) {
        let (here, elsewhere) = rest.into_iter().partition(|wanted| has(mount, wanted));
        rest = elsewhere;
        if !here.is_empty() {
            branches.push(Branch::v1(mount, here, options, sources)?);
        }
    }
    if let Some(mount) = mounts.iter().find(|mount| mount.version == Version::Two) {
        match Branch::v2(mount, &mut rest, options, sources) {
            Ok(branch) => branches.push(branch),
            // The v1 hierarchies are sufficient without v2.
            Err(_) if !branches.is_empty() => {}
            Err(e) => return Err(e),
        }
    }
    judge(options, branches, rest)
}

/// Fails if no hierarchy was found or if an explicitly configured controller is missing.
fn judge(
    options: &Options<'_>,
    branches: Vec<Branch>,
    rest: Vec<String>,
) -> io::Result<(Vec<Branch>, Vec<String>)> {
    if branches.is_empty() {
        return Err(invalid(
            "cgroup-name is set, but no cgroup file system is mounted; mount cgroup2 on /sys/fs/cgroup"
                .into(),
        ));
    }
    if let ([_, ..], Some(missing)) = (options.controllers, rest.first()) {
        return Err(invalid(format!(
            "the cgroup controller {missing:?} is not available on this host; remove it from cgroup-controllers"
        )));
    }
    Ok((branches, rest))
}

/// Returns whether `mount` provides `controller`. The value `name` matches any named hierarchy, such as
/// `name=systemd`.
fn has(mount: &Mount, wanted: &str) -> bool {
    match wanted {
        "name" => mount.controllers.iter().any(|c| c.starts_with("name=")),
        wanted => mount.controllers.iter().any(|c| c == wanted),
    }
}

/// Returns the v2 name of a v1 controller, or `None` if v2 provides the feature without a controller.
fn modern(controller: &str) -> Option<&str> {
    match controller {
        "blkio" => Some("io"),
        "cpuacct" => Some("cpu"),
        "freezer" | "name" => None,
        other if other.starts_with("name=") => None,
        other => Some(other),
    }
}

impl Branch {
    fn v1(mount: &Mount, here: Vec<String>, options: &Options<'_>, sources: &Sources) -> io::Result<Branch> {
        let path = layout::group_in(&sources.first, mount).unwrap_or("/");
        let first = layout::below_mount(mount, path).ok_or_else(|| outside(mount, path))?;
        let base = layout::base(&first, options.name).unwrap_or(&first).to_path_buf();
        // `cpuacct` may have its own hierarchy, but it only does accounting and sets no limits.
        let limits = |c: &String| (c != "cpuacct").then(|| modern(c).map(String::from)).flatten();
        Ok(Branch {
            measures: here.iter().any(|c| c != "name" && !c.starts_with("name=")),
            version: Version::One,
            controllers: here.iter().filter_map(limits).collect(),
            top: open(mount)?,
            base,
            name: options.name.to_string(),
        })
    }

    fn v2(
        mount: &Mount,
        rest: &mut Vec<String>,
        options: &Options<'_>,
        sources: &Sources,
    ) -> io::Result<Branch> {
        let mut branch = Branch {
            measures: false,
            version: Version::Two,
            controllers: Vec::new(),
            top: open(mount)?,
            base: PathBuf::new(),
            name: options.name.to_string(),
        };
        branch.base = branch.base_v2(mount, sources)?;
        let offered = branch.read(&branch.base, "cgroup.controllers")?;
        let offered: Vec<&str> = offered.split_whitespace().collect();
        rest.retain(|wanted| match modern(wanted) {
            None => false,
            Some(name) if offered.contains(&name) => {
                if !branch.controllers.iter().any(|c| c == name) {
                    branch.controllers.push(name.to_string());
                }
                false
            }
            Some(_) => true,
        });
        branch.measures = !branch.controllers.is_empty();
        Ok(branch)
    }

    /// Returns the parent cgroup for the slice on v2. This is the base of an existing slice or `supervisor`
    /// cgroup that contains the process, else the process's cgroup if no other process is in it, else the
    /// root.
    fn base_v2(&self, mount: &Mount, sources: &Sources) -> io::Result<PathBuf> {
        let path = layout::group_in(&sources.own, mount).unwrap_or("/");
        let own = layout::below_mount(mount, path).ok_or_else(|| outside(mount, path))?;
        if let Some(base) = layout::base(&own, &self.name) {
            return Ok(base.to_path_buf());
        }
        let path = layout::group_in(&sources.first, mount).unwrap_or("/");
        let first = layout::below_mount(mount, path).unwrap_or_default();
        let root = layout::without_init_scope(&first);
        let members = control::members(self.group(&own)?.as_fd());
        // Under systemd, do not use the unit's own cgroup as the base, even if it is delegated. systemd could
        // not start a new `lithos_tree` in it while containers run below it. Such a `lithos_tree` starts in
        // the unit's `supervisor` subgroup, which is handled above.
        if members.is_ok_and(|pids| pids == [sources.pid]) && root == first {
            return Ok(own);
        }
        Ok(layout::base(root, &self.name).unwrap_or(root).to_path_buf())
    }

    /// Returns the path of the slice relative to the hierarchy's mount point.
    fn slice(&self) -> PathBuf {
        self.base.join(&self.name)
    }

    /// Returns the name of the directory on which the hierarchy is mounted.
    pub fn mounted(&self) -> String {
        let name = self.top.path().file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Returns the full path of `scope`, for messages and records.
    pub fn shown(&self, scope: &str) -> PathBuf {
        self.top.path().join(self.slice()).join(scope)
    }

    /// Creates the cgroup `name` inside `slice`. Returns `false` if it already exists.
    pub fn make_in(&self, slice: &Root, name: &str) -> io::Result<bool> {
        match slice.mkdir(name, MODE) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(e) => Err(explain(e, "create cgroup", &self.shown(name))),
        }
    }

    /// Copies the CPUs and memory nodes from `parent` to `group` if they are unset. A v1 cpuset accepts no
    /// processes until both are set (`cgroup-v1/cpusets.rst`).
    pub fn fill(&self, above: &Root, group: &Root) -> io::Result<()> {
        if self.version == Version::Two || !self.controllers.iter().any(|c| c == "cpuset") {
            return Ok(());
        }
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if control::read(group.as_fd(), file)?.trim().is_empty() {
                let given = control::read(above.as_fd(), file)?;
                control::write(group.as_fd(), file, given.trim()).map_err(|e| {
                    explain(e, &format!("write {:?} to {file} in", given.trim()), group.path())
                })?;
            }
        }
        Ok(())
    }

    /// Returns whether the `io.cost` controller, which enforces I/O weights, is enabled for any disk.
    pub fn has_cost_model(&self) -> bool {
        let qos = control::read(self.top.as_fd(), "io.cost.qos");
        qos.is_ok_and(|text| text.contains("enable=1"))
    }

    /// Opens the slice directory.
    pub fn slice_root(&self) -> io::Result<Root> {
        self.top.sub(self.slice())
    }

    /// Returns the names of the slice's child cgroups, or an empty list if the slice does not exist.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let slice = match self.slice_root() {
            Err(e) if control::is_gone(&e) => return Ok(Vec::new()),
            slice => slice?,
        };
        let names = control::children(slice.place(Path::new("."))?.dir())?;
        Ok(names
            .into_iter()
            .filter_map(|name| name.into_string().ok())
            .collect())
    }

    /// Returns the PIDs in the cgroup of `lithos_tree`, excluding processes in container scopes.
    pub fn members(&self) -> io::Result<Vec<i32>> {
        let slice = self.slice_root()?;
        let group = match self.version {
            Version::One => slice,
            Version::Two => slice.sub(SUPERVISOR)?,
        };
        let dir = group.open_dir(".")?;
        control::members(dir.as_fd())
    }

    /// Creates the slice and, on v2, enables the controllers for the children of the base and the slice.
    pub fn prepare(&self) -> io::Result<()> {
        self.make_slice()?;
        match self.version {
            Version::One => Ok(()),
            Version::Two => self
                .hand_down(&self.base)
                .and_then(|()| self.hand_down(&self.slice())),
        }
    }

    /// Prepares the slice and moves this single-threaded process into it (on v2, into its `supervisor`
    /// cgroup).
    pub fn enter(&self) -> io::Result<()> {
        if self.version == Version::Two {
            // Recreate the `supervisor` cgroup in case a previous `lithos_tree` was killed through
            // `cgroup.kill`. Otherwise the kernel would kill every process that is spawned from there into
            // another cgroup (see the `cgroup` field of `process::Options`). The removal fails if the cgroup
            // contains a process.
            let _ = self.top.rmdir(self.slice().join(SUPERVISOR));
        }
        self.make_slice()?;
        match self.version {
            // Move the thread rather than the process. Moving a process blocks all forks on the host while it
            // is in progress.
            Version::One => self.write(&self.slice(), "tasks", "0"),
            Version::Two => self.leave().and_then(|()| self.prepare()),
        }
    }

    fn make_slice(&self) -> io::Result<()> {
        match self.top.mkdir(self.slice(), MODE) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                return Err(explain(e, "create cgroup", &self.shown("")));
            }
            _ => {}
        }
        match self.version {
            Version::One => self.fill(&self.group(&self.base)?, &self.slice_root()?),
            Version::Two => self.make_in(&self.slice_root()?, SUPERVISOR).map(drop),
        }
    }

    /// Moves this process into the `supervisor` cgroup, because a v2 cgroup that enables controllers for its
    /// children cannot contain processes.
    fn leave(&self) -> io::Result<()> {
        self.write(&self.slice().join(SUPERVISOR), "cgroup.procs", "0")
    }

    /// Enables this hierarchy's controllers for the children of `group`.
    fn hand_down(&self, group: &Path) -> io::Result<()> {
        let given = self.read(group, "cgroup.subtree_control")?;
        let missing = |c: &&String| !given.split_whitespace().any(|given| given == c.as_str());
        for controller in self.controllers.iter().filter(missing) {
            let value = format!("+{controller}");
            match self.write(group, "cgroup.subtree_control", &value) {
                Err(e) if e.kind() == io::ErrorKind::ResourceBusy => {
                    self.hand_down_after_leaving(group, &value)?
                }
                done => done?,
            }
        }
        Ok(())
    }

    /// Moves this process out of `group` and retries enabling a controller. Fails if `group` contains other
    /// processes.
    fn hand_down_after_leaving(&self, group: &Path, value: &str) -> io::Result<()> {
        self.leave()?;
        self.write(group, "cgroup.subtree_control", value).map_err(|e| {
            let text = format!(
                "{e}: this cgroup contains other processes; start lithos_tree in its own cgroup (a systemd \
                 unit with Delegate=yes)"
            );
            io::Error::new(e.kind(), text)
        })
    }

    fn group(&self, path: &Path) -> io::Result<Root> {
        self.top
            .sub(path)
            .map_err(|e| explain(e, "open cgroup", &self.top.path().join(path)))
    }

    fn write(&self, group: &Path, file: &str, value: &str) -> io::Result<()> {
        control::write(self.group(group)?.as_fd(), file, value).map_err(|e| {
            let path = self.top.path().join(group).join(file);
            explain(e, &format!("write {value:?} to"), &path)
        })
    }

    fn read(&self, group: &Path, file: &str) -> io::Result<String> {
        control::read(self.group(group)?.as_fd(), file)
            .map_err(|e| explain(e, "read", &self.top.path().join(group).join(file)))
    }
}

#[cfg(test)]
impl Branch {
    /// Removes the slice and all cgroups below it.
    pub fn remove_slice(&self) {
        let base = self.group(&self.base).unwrap();
        control::remove(base.as_fd(), std::ffi::OsStr::new(&self.name)).unwrap();
    }
}

fn open(mount: &Mount) -> io::Result<Root> {
    Root::open(&mount.point).map_err(|e| explain(e, "open", &mount.point))
}

fn outside(mount: &Mount, path: &str) -> io::Error {
    invalid(format!(
        "cgroup {path:?} is outside the hierarchy mounted on {:?}; mount the hierarchy again in this namespace",
        mount.point
    ))
}
