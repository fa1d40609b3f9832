//! Makes a project's Git repository available in containers when part of it lies outside the project. In
//! linked worktrees (`git worktree add`) and submodules, `.git` is a file that points to a host directory. A
//! repository can also borrow objects from elsewhere (see `alternates`).
//!
//! The external directory is mounted in the container, and `.git` is replaced by a file that points to the
//! mount. Containers can write to the project, so its `.git` file cannot be trusted. A repository is mounted
//! only if it records this project as its worktree.

mod borrowed;

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use crate::container::dev::MADE;
use crate::container::plan::Owner;
use crate::container::{Op, Source};
use crate::sys::path::Root;
use borrowed::Borrowed;

/// The project's mount point inside a container.
const WORK: &str = "/work";
/// Maximum number of bytes read from a Git pointer file or configuration file.
const LONGEST: u64 = 64 << 10;
/// Entries that every Git repository contains.
const PARTS: [&str; 3] = ["HEAD", "objects", "refs"];

/// The host directories outside the project that Git needs in order to work in a container.
#[derive(Debug)]
pub struct Repository {
    elsewhere: Option<Elsewhere>,
    borrowed: Option<Borrowed>,
}

/// A Git directory that lies outside the project.
#[derive(Debug)]
struct Elsewhere {
    /// The directory's path on the host.
    host: PathBuf,
    /// A descriptor opened during validation, so that the mounted directory is the one that was validated.
    dir: OwnedFd,
    /// The paths of the Git directory and (in `project`) of the project, relative to their nearest common
    /// ancestor. Git stores some links between the two as relative paths.
    place: PathBuf,
    project: PathBuf,
    /// The subdirectory for this worktree within the Git directory. Empty for a submodule.
    part: PathBuf,
}

impl Repository {
    /// Detects the external parts of the project's repository. Returns `None` if the repository is
    /// self-contained, missing, or does not record this project as its worktree.
    pub fn of(project: &Path) -> Option<Repository> {
        let own = project.join(".git");
        let kind = fs::symlink_metadata(&own).ok()?.file_type();
        if kind.is_dir() {
            return Some(Repository {
                borrowed: Some(Borrowed::of(&own, project)?),
                elsewhere: None,
            });
        }
        let elsewhere = kind.is_file().then(|| Elsewhere::of(project)).flatten()?;
        Some(Repository {
            borrowed: Borrowed::of(&elsewhere.host, project),
            elsewhere: Some(elsewhere),
        })
    }

    /// Returns the operations that mount the repository and point Git at it. `/dev` and `/work` must already
    /// be mounted. The operations are valid only while this value exists, and only in the mount namespace
    /// where it was detected.
    pub fn ops(&self) -> Vec<Op> {
        let own = match &self.elsewhere {
            Some(elsewhere) => elsewhere.place_inside(),
            None => Path::new(WORK).join(".git"),
        };
        let mut ops: Vec<Op> = self.elsewhere.iter().flat_map(Elsewhere::ops).collect();
        ops.extend(self.borrowed.iter().flat_map(|borrowed| borrowed.ops(&own)));
        ops
    }
}

impl Elsewhere {
    fn of(project: &Path) -> Option<Elsewhere> {
        let link = project.join(".git");
        let project = fs::canonicalize(project).ok()?;
        let text = read(fs::File::open(link).ok()?).ok()?;
        let named = text.strip_prefix(b"gitdir:")?;
        let own = fs::canonicalize(project.join(path(named))).ok()?;
        if own.starts_with(&project) {
            return None;
        }
        let above = own.parent().filter(|dir| dir.ends_with("worktrees"));
        let (dir, part) = match above.and_then(Path::parent) {
            Some(dir) => (dir, own.strip_prefix(dir).ok()?),
            None => (own.as_path(), Path::new("")),
        };
        let root = Root::open(dir).ok()?;
        let whole = PARTS.iter().all(|name| root.stat(name).is_ok());
        if !whole || !knows(&root, &own, part, &project) {
            return None;
        }
        let shared = dir.components().zip(project.components());
        let shared = shared.take_while(|(a, b)| a == b).count();
        let below = |path: &Path| path.components().skip(shared).collect::<PathBuf>();
        Some(Elsewhere {
            host: dir.to_path_buf(),
            place: below(dir),
            project: below(&project),
            part: part.to_path_buf(),
            dir: root.open_with(".", OFlag::O_PATH, 0).ok()?,
        })
    }

    /// Returns the mount point of the Git directory inside the container.
    fn place_inside(&self) -> PathBuf {
        let near = Path::new(MADE).join("git");
        match self.place.as_os_str().is_empty() {
            // The project is inside the Git directory.
            true => near.join("repository"),
            false => near.join(&self.place),
        }
    }

    fn ops(&self) -> Vec<Op> {
        let (near, place) = (Path::new(MADE).join("git"), self.place_inside());
        let mut ops = vec![dir(MADE.as_ref()), dir(&near)];
        ops.extend(between(&near, &place).map(dir));
        ops.push(dir(&place));
        if !self.place.as_os_str().is_empty() {
            let project = near.join(&self.project);
            ops.extend(between(&near, &project).map(dir));
            ops.push(Op::Symlink {
                path: project.clone(),
                to: WORK.into(),
            });
        }
        let link = Path::new(MADE).join("gitdir");
        let mut text = b"gitdir: ".to_vec();
        text.extend(place.join(&self.part).as_os_str().as_bytes());
        text.push(b'\n');
        ops.extend([
            Op::File {
                path: link.clone(),
                mode: 0o644,
                content: text,
            },
            bind(
                Source::Host(format!("/proc/self/fd/{}", self.dir.as_raw_fd()).into()),
                &place,
                true,
            ),
            bind(Source::Root(link), &Path::new(WORK).join(".git"), false),
        ]);
        ops
    }
}

/// Returns `true` if the repository records `project` as its worktree.
fn knows(root: &Root, own: &Path, part: &Path, project: &Path) -> bool {
    let tree = |text: &[u8]| fs::canonicalize(own.join(path(text))).ok();
    let text = |name: &Path| root.open_read(name).and_then(read).ok();
    match part.as_os_str().is_empty() {
        true => {
            let config = text("config".as_ref()).unwrap_or_default();
            work_tree(&config)
                .and_then(tree)
                .is_some_and(|tree| tree == project)
        }
        false => {
            let back = text(&part.join("gitdir")).and_then(|text| tree(&text));
            back.is_some_and(|link| link == project.join(".git"))
        }
    }
}

/// Returns the value of `core.worktree` in a Git configuration file.
fn work_tree(config: &[u8]) -> Option<&[u8]> {
    let mut in_core = false;
    config
        .split(|&c| c == b'\n')
        .map(<[u8]>::trim_ascii)
        .find_map(|line| {
            if line.starts_with(b"[") {
                in_core = line.eq_ignore_ascii_case(b"[core]");
            }
            let at = line.iter().position(|&c| c == b'=').filter(|_| in_core)?;
            let (name, value) = line.split_at(at);
            let value = value.get(1..)?.trim_ascii();
            let inner = value.strip_prefix(b"\"").and_then(|v| v.strip_suffix(b"\""));
            let is_tree = name.trim_ascii().eq_ignore_ascii_case(b"worktree");
            is_tree.then(|| inner.unwrap_or(value))
        })
}

fn read(file: fs::File) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    file.take(LONGEST).read_to_end(&mut text)?;
    Ok(text)
}

fn path(text: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(text.trim_ascii()))
}

/// Returns the directories strictly between `top` and `path`, parents first.
fn between<'a>(top: &'a Path, path: &'a Path) -> impl Iterator<Item = &'a Path> {
    let all: Vec<&Path> = path.ancestors().skip(1).take_while(|dir| *dir != top).collect();
    all.into_iter().rev()
}

fn dir(path: &Path) -> Op {
    Op::Dir {
        path: path.into(),
        mode: 0o755,
        owner: Owner::default(),
    }
}

fn bind(source: Source, target: &Path, write: bool) -> Op {
    Op::Bind {
        source,
        target: target.into(),
        write,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    /// Creates a repository in `dir` under a temporary directory, and a project `tree` whose `.git` file
    /// points to `git_dir`.
    fn set_up(dir: &str, own: &str, record: (&str, &str)) -> (Temp, PathBuf) {
        let temp = Temp::new();
        let top = fs::canonicalize(&temp.0).unwrap();
        for name in [
            "objects",
            "refs",
            &format!("{dir}/objects"),
            &format!("{dir}/refs"),
            own,
            "tree",
        ] {
            fs::create_dir_all(top.join(name)).unwrap();
        }
        fs::write(top.join(dir).join("HEAD"), "").unwrap();
        fs::write(
            top.join(own).join(record.0),
            record.1.replace("TOP", top.to_str().unwrap()),
        )
        .unwrap();
        let link = format!("gitdir: {}\n", top.join(own).display());
        fs::write(top.join("tree/.git"), link).unwrap();
        (temp, top.join("tree"))
    }

    fn shown(repository: &Elsewhere) -> Vec<String> {
        let ops = repository.ops().into_iter();
        ops.map(|op| op.to_string().replace(MADE, "M")).collect()
    }

    #[test]
    fn a_further_work_tree_finds_the_repository_of_the_first() {
        let own = "main/.git/worktrees/x";
        for back in ["TOP/tree/.git\n", "../../../../tree/.git\n"] {
            let (_temp, tree) = set_up("main/.git", own, ("gitdir", back));
            let repository = Elsewhere::of(&tree).unwrap();
            assert_eq!(repository.part, Path::new("worktrees/x"));
            let ops = shown(&repository);
            assert_eq!(
                ops[..5],
                [
                    "dir M mode=755",
                    "dir M/git mode=755",
                    "dir M/git/main mode=755",
                    "dir M/git/main/.git mode=755",
                    "symlink M/git/tree -> /work"
                ]
            );
            assert_eq!(
                ops[7],
                "bind (root)/dev/.vagga/gitdir /work/.git ro".replace(MADE, "M")
            );
        }
    }

    #[test]
    fn a_submodule_by_itself_finds_its_own() {
        let config = "[core]\n\tbare = false\n\tworktree = ../../../tree\n";
        let (_temp, tree) = set_up(".git/modules/tree", ".git/modules/tree", ("config", config));
        assert!(Elsewhere::of(&tree).unwrap().part.as_os_str().is_empty());
    }

    #[test]
    fn what_does_not_know_the_project_stays_out() {
        let own = "main/.git/worktrees/x";
        for back in ["TOP/other/.git\n", "", "/"] {
            let (_temp, tree) = set_up("main/.git", own, ("gitdir", back));
            assert!(Elsewhere::of(&tree).is_none(), "{back}");
        }
        // A directory whose path ends in `worktrees/x` but that is not inside a repository.
        let (temp, tree) = set_up("main/.git", "home/worktrees/x", ("gitdir", "TOP/tree/.git"));
        assert!(Elsewhere::of(&tree).is_none());
        fs::write(tree.join(".git"), "gitdir: .\n").unwrap();
        assert!(Elsewhere::of(&tree).is_none());
        fs::remove_file(tree.join(".git")).unwrap();
        fs::create_dir(tree.join(".git")).unwrap();
        assert!(Elsewhere::of(&tree).is_none());
        drop(temp);
    }

    #[test]
    fn the_work_tree_of_a_configuration() {
        let tree = |text: &'static str| work_tree(text.as_bytes()).map(|t| std::str::from_utf8(t).unwrap());
        assert_eq!(tree("[Core]\nWorkTree = \"a b\"\n"), Some("a b"));
        assert_eq!(tree("[other]\nworktree = x\n[core]\nbare = true"), None);
    }
}
