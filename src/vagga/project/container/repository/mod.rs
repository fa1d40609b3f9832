//! Makes a project's Git repository available in containers when part of it lies outside the project. In
//! linked worktrees (`git worktree add`) and submodules, `.git` is a file that points to a host directory. A
//! repository can also borrow objects from elsewhere (see `alternates`).
//!
//! The external directory is mounted in the container, and `.git` is replaced by a file that points to the
//! mount. Containers can write to the project, so its `.git` file cannot be trusted. A repository is mounted
//! only if it records this project as its worktree.

mod alternates;
pub mod git;
mod identity;
mod worktrees;

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use common::container::dev::GENERATED_FILES_DIR;
use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};
use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use alternates::GitAlternates;
pub use identity::in_main_worktree;
pub use worktrees::other_checkouts;

/// The project's mount point inside a container.
const WORK_DIR: &str = "/work";
/// Maximum number of bytes read from a Git configuration file, or from a file such as `.git` or `commondir`
/// that holds the path of another directory.
const MAX_FILE_BYTES: u64 = 64 << 10;
/// Entries that every Git repository contains.
const REQUIRED_ENTRIES: [&str; 3] = ["HEAD", "objects", "refs"];

/// The host directories outside the project that Git needs in order to work in a container.
#[derive(Debug)]
pub struct GitRepositoryMounts {
    external: Option<ExternalGitDir>,
    alternates: Option<GitAlternates>,
}

/// A Git directory that lies outside the project.
#[derive(Debug)]
struct ExternalGitDir {
    /// The directory's path on the host.
    host: PathBuf,
    /// A descriptor opened during validation, so that the mounted directory is the one that was validated.
    dir: OwnedFd,
    /// The path of the Git directory, relative to the nearest common ancestor of that directory and the
    /// project. The field `project` is relative to the same ancestor. These paths matter because Git stores
    /// some links between the two directories as relative paths.
    relative_path: PathBuf,
    project: PathBuf,
    /// The subdirectory for this worktree within the Git directory. Empty for a submodule.
    worktree_subdir: PathBuf,
}

impl GitRepositoryMounts {
    /// Detects the parts of the project's Git repository that are outside the project directory. Returns
    /// `None` if the repository is self-contained, is missing, or does not record this project as its
    /// worktree.
    pub fn detect(project: &Path) -> Option<GitRepositoryMounts> {
        let git_dir = project.join(".git");
        let kind = fs::symlink_metadata(&git_dir).ok()?.file_type();
        if kind.is_dir() {
            return Some(GitRepositoryMounts {
                alternates: Some(GitAlternates::detect(&git_dir, project)?),
                external: None,
            });
        }
        let external = kind
            .is_file()
            .then(|| ExternalGitDir::detect(project))
            .flatten()?;
        Some(GitRepositoryMounts {
            alternates: GitAlternates::detect(&external.host, project),
            external: Some(external),
        })
    }

    /// Returns whether the host path `path` is in the Git directory outside the project.
    pub fn is_external(&self, path: &Path) -> bool {
        self.external
            .as_ref()
            .is_some_and(|external| path.starts_with(&external.host))
    }

    /// Returns the operations that mount the repository into a container and point Git at it. `/dev` and
    /// `/work` must already be mounted. The operations are valid only while this value exists, and only in
    /// the mount namespace in which `detect` was called.
    pub fn ops(&self) -> Vec<MountOperation> {
        let git_dir = match &self.external {
            Some(external) => external.container_path(),
            None => Path::new(WORK_DIR).join(".git"),
        };
        let mut ops: Vec<MountOperation> = self.external.iter().flat_map(ExternalGitDir::ops).collect();
        ops.extend(self.alternates.iter().flat_map(|borrowed| borrowed.ops(&git_dir)));
        ops
    }
}

impl ExternalGitDir {
    fn detect(project: &Path) -> Option<ExternalGitDir> {
        let link = project.join(".git");
        let project = fs::canonicalize(project).ok()?;
        let text = read(fs::File::open(link).ok()?).ok()?;
        let target = text.strip_prefix(b"gitdir:")?;
        let git_dir = fs::canonicalize(project.join(path(target))).ok()?;
        if git_dir.starts_with(&project) {
            return None;
        }
        let worktrees_dir = git_dir.parent().filter(|dir| dir.ends_with("worktrees"));
        let (dir, worktree_subdir) = match worktrees_dir.and_then(Path::parent) {
            Some(dir) => (dir, git_dir.strip_prefix(dir).ok()?),
            None => (git_dir.as_path(), Path::new("")),
        };
        let root = ConfinedRootDir::open(dir).ok()?;
        let is_complete = REQUIRED_ENTRIES.iter().all(|name| root.stat(name).is_ok());
        if !is_complete || !is_worktree_of(&root, &git_dir, worktree_subdir, &project) {
            return None;
        }
        let shared = dir.components().zip(project.components());
        let shared = shared.take_while(|(a, b)| a == b).count();
        let relative = |path: &Path| path.components().skip(shared).collect::<PathBuf>();
        Some(ExternalGitDir {
            host: dir.to_path_buf(),
            relative_path: relative(dir),
            project: relative(&project),
            worktree_subdir: worktree_subdir.to_path_buf(),
            dir: root.open_with(".", OFlag::O_PATH, 0).ok()?,
        })
    }

    /// Returns the mount point of the Git directory inside the container.
    fn container_path(&self) -> PathBuf {
        let mount_root = Path::new(GENERATED_FILES_DIR).join("git");
        if self.relative_path.as_os_str().is_empty() {
            // The project is inside the Git directory.
            mount_root.join("repository")
        } else {
            mount_root.join(&self.relative_path)
        }
    }

    fn ops(&self) -> Vec<MountOperation> {
        let (mount_root, mount_point) = (Path::new(GENERATED_FILES_DIR).join("git"), self.container_path());
        let mut ops = vec![dir(GENERATED_FILES_DIR.as_ref()), dir(&mount_root)];
        ops.extend(intermediate_dirs(&mount_root, &mount_point).map(dir));
        ops.push(dir(&mount_point));
        if !self.relative_path.as_os_str().is_empty() {
            let project = mount_root.join(&self.project);
            ops.extend(intermediate_dirs(&mount_root, &project).map(dir));
            ops.push(MountOperation::Symlink {
                path: project.clone(),
                to: WORK_DIR.into(),
            });
        }
        let link = Path::new(GENERATED_FILES_DIR).join("gitdir");
        let mut text = b"gitdir: ".to_vec();
        text.extend(mount_point.join(&self.worktree_subdir).as_os_str().as_bytes());
        text.push(b'\n');
        ops.extend([
            MountOperation::File {
                path: link.clone(),
                mode: 0o644,
                content: text,
            },
            bind(
                BindMountSource::Host(format!("/proc/self/fd/{}", self.dir.as_raw_fd()).into()),
                &mount_point,
                true,
            ),
            bind(
                BindMountSource::Root(link),
                &Path::new(WORK_DIR).join(".git"),
                false,
            ),
        ]);
        ops
    }
}

/// Returns `true` if the repository records `project` as its worktree.
fn is_worktree_of(root: &ConfinedRootDir, git_dir: &Path, worktree_subdir: &Path, project: &Path) -> bool {
    let tree = |text: &[u8]| fs::canonicalize(git_dir.join(path(text))).ok();
    let text = |name: &Path| root.open_read(name).and_then(read).ok();
    if worktree_subdir.as_os_str().is_empty() {
        let config = text("config".as_ref()).unwrap_or_default();
        work_tree(&config)
            .and_then(tree)
            .is_some_and(|tree| tree == project)
    } else {
        let back_link = text(&worktree_subdir.join("gitdir")).and_then(|text| tree(&text));
        back_link.is_some_and(|link| link == project.join(".git"))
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
    file.take(MAX_FILE_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

fn path(text: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(text.trim_ascii()))
}

/// Returns the directories strictly between `top` and `path`, parents first.
fn intermediate_dirs<'a>(top: &'a Path, path: &'a Path) -> impl Iterator<Item = &'a Path> {
    let all: Vec<&Path> = path.ancestors().skip(1).take_while(|dir| *dir != top).collect();
    all.into_iter().rev()
}

fn dir(path: &Path) -> MountOperation {
    MountOperation::Dir {
        path: path.into(),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    }
}

fn bind(source: BindMountSource, target: &Path, write: bool) -> MountOperation {
    MountOperation::Bind {
        source,
        target: target.into(),
        write,
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    /// Creates a repository in `dir` under a temporary directory, and a project `tree` whose `.git` file
    /// points to `git_dir`.
    fn set_up(dir: &str, git_dir: &str, record: (&str, &str)) -> (TestTempDir, PathBuf) {
        let temp = TestTempDir::new();
        let top = fs::canonicalize(&temp.0).unwrap();
        for name in [
            "objects",
            "refs",
            &format!("{dir}/objects"),
            &format!("{dir}/refs"),
            git_dir,
            "tree",
        ] {
            fs::create_dir_all(top.join(name)).unwrap();
        }
        fs::write(top.join(dir).join("HEAD"), "").unwrap();
        fs::write(
            top.join(git_dir).join(record.0),
            record.1.replace("TOP", top.to_str().unwrap()),
        )
        .unwrap();
        let link = format!("gitdir: {}\n", top.join(git_dir).display());
        fs::write(top.join("tree/.git"), link).unwrap();
        (temp, top.join("tree"))
    }

    fn formatted_ops(repository: &ExternalGitDir) -> Vec<String> {
        let ops = repository.ops().into_iter();
        ops.map(|op| op.to_string().replace(GENERATED_FILES_DIR, "M"))
            .collect()
    }

    #[test]
    fn linked_worktree_mounts_main_repository() {
        let git_dir = "main/.git/worktrees/x";
        for back_link in ["TOP/tree/.git\n", "../../../../tree/.git\n"] {
            let (_temp, tree) = set_up("main/.git", git_dir, ("gitdir", back_link));
            let repository = ExternalGitDir::detect(&tree).unwrap();
            assert_eq!(repository.worktree_subdir, Path::new("worktrees/x"));
            let ops = formatted_ops(&repository);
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
                "bind (root)/dev/.vagga/gitdir /work/.git ro".replace(GENERATED_FILES_DIR, "M")
            );
        }
    }

    #[test]
    fn submodule_finds_its_git_dir() {
        let config = "[core]\n\tbare = false\n\tworktree = ../../../tree\n";
        let (_temp, tree) = set_up(".git/modules/tree", ".git/modules/tree", ("config", config));
        assert!(
            ExternalGitDir::detect(&tree)
                .unwrap()
                .worktree_subdir
                .as_os_str()
                .is_empty()
        );
    }

    #[test]
    fn ignores_repository_that_does_not_record_the_project() {
        let git_dir = "main/.git/worktrees/x";
        for back_link in ["TOP/other/.git\n", "", "/"] {
            let (_temp, tree) = set_up("main/.git", git_dir, ("gitdir", back_link));
            assert!(ExternalGitDir::detect(&tree).is_none(), "{back_link}");
        }
        // A directory whose path ends in `worktrees/x` but that is not inside a repository.
        let (temp, tree) = set_up("main/.git", "home/worktrees/x", ("gitdir", "TOP/tree/.git"));
        assert!(ExternalGitDir::detect(&tree).is_none());
        fs::write(tree.join(".git"), "gitdir: .\n").unwrap();
        assert!(ExternalGitDir::detect(&tree).is_none());
        fs::remove_file(tree.join(".git")).unwrap();
        fs::create_dir(tree.join(".git")).unwrap();
        assert!(ExternalGitDir::detect(&tree).is_none());
        drop(temp);
    }

    #[test]
    fn parses_core_worktree() {
        let tree = |text: &'static str| work_tree(text.as_bytes()).map(|t| std::str::from_utf8(t).unwrap());
        assert_eq!(tree("[Core]\nWorkTree = \"a b\"\n"), Some("a b"));
        assert_eq!(tree("[other]\nworktree = x\n[core]\nbare = true"), None);
    }
}
