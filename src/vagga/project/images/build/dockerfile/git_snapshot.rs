//! Reads the part of a git repository that `RUN` may see: `HEAD`, the tags, the index and the objects.
//!
//! The configuration, the hooks and the logs stay on the host, because they can contain credentials.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use sys::path::ConfinedRootDir;
use vagga_base::DEPLOY_FILE_SUFFIX;

use crate::config::VaggaProject;
use crate::container::repository::GitRepositoryMounts;
use crate::container::repository::git::read_only_git;

const SHA256_HEX_DIGITS: usize = 64;

/// The references of a checkout at one time.
#[derive(PartialEq)]
pub struct GitSnapshot {
    checkout: PathBuf,
    /// The directory that the worktrees of the repository share.
    common_dir: PathBuf,
    /// The full name of the current branch. It is empty for a detached `HEAD`.
    branch: String,
    /// A line `ID NAME` for `HEAD` and for each tag.
    references: String,
    /// The commits whose parents a shallow clone lacks.
    shallow: String,
    /// Whether a release is built from a shallow clone that ends before the latest tag.
    pub lacks_tags: bool,
}

fn git(checkout: &Path) -> Command {
    let mut git = read_only_git(checkout);
    git.arg("--git-dir=.git");
    git
}

fn output(command: &mut Command) -> io::Result<Vec<u8>> {
    let output = command.output();
    let output = output.map_err(|e| io::Error::other(format!("cannot run git on the host: {e}")))?;
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

impl GitSnapshot {
    /// Reads the repository of the project directory `checkout`.
    pub fn read(project: &VaggaProject, checkout: &Path) -> io::Result<GitSnapshot> {
        let root = ConfinedRootDir::open(&project.root)?;
        let checkout = root.canonicalize_inside(Path::new(".").join(checkout))?;
        let text = |arguments: &[&str]| {
            let bytes = output(git(&checkout).args(arguments))?;
            io::Result::Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
        };
        let common_dir = checkout.join(text(&["rev-parse", "--git-common-dir"])?);
        let common_dir = common_dir.canonicalize()?;
        // Containers can write to the project, so its `.git` must not lead to another repository of the user.
        let objects = common_dir.join("objects").canonicalize()?;
        let is_own = objects.starts_with(root.canonicalize_inside(".")?)
            || [&checkout, &project.root].into_iter().any(|dir| {
                GitRepositoryMounts::detect(dir).is_some_and(|repository| repository.is_external(&objects))
            });
        if !is_own {
            return Err(io::Error::other(
                "its repository does not record it as a worktree",
            ));
        }
        let shallow = ConfinedRootDir::open(&common_dir)?.open_read("shallow");
        let shallow = shallow.and_then(io::read_to_string).unwrap_or_default();
        Ok(GitSnapshot {
            // These commands fail for a detached `HEAD`, and before the first commit.
            branch: text(&["symbolic-ref", "--quiet", "HEAD"]).unwrap_or_default(),
            references: text(&["show-ref", "--head", "--tags"]).unwrap_or_default(),
            lacks_tags: project.release.omits_untracked_files()
                && !shallow.is_empty()
                && text(&["describe", "--tags"]).is_err(),
            shallow,
            common_dir,
            checkout,
        })
    }

    /// Returns the text that identifies the history in a version hash.
    pub fn identity(&self) -> String {
        let GitSnapshot {
            branch,
            references,
            shallow,
            lacks_tags,
            ..
        } = self;
        format!("{branch}\n{references}\n{shallow}\n{lacks_tags}")
    }

    /// Returns the object directory, if it is complete and the container's user `uid` can read it.
    pub fn objects(&self, uid: u32) -> io::Result<PathBuf> {
        let objects = self.common_dir.join("objects").canonicalize()?;
        if objects.join("info/alternates").exists() {
            return Err(io::Error::other(
                "it borrows objects from another repository; clone it with --dissociate",
            ));
        }
        if uid != 0 && objects.metadata()?.mode() & 0o005 != 0o005 {
            return Err(io::Error::other(format!(
                "user {uid} cannot read it; run `chmod -R o+rX {objects:?}`"
            )));
        }
        Ok(objects)
    }

    /// Writes a git directory without objects to `dir`. Returns the files that describe the history.
    pub fn write(&self, dir: &ConfinedRootDir) -> io::Result<Vec<PathBuf>> {
        let (heads, tags): (Vec<&str>, Vec<&str>) =
            self.references.lines().partition(|line| line.ends_with(" HEAD"));
        let commit = heads.first().and_then(|line| line.strip_suffix(" HEAD"));
        let commit = commit.map(|id| format!("{id}\n"));
        let config = match commit.as_ref().map(|id| id.trim_end().len()) {
            Some(SHA256_HEX_DIGITS) => {
                "[core]\nrepositoryformatversion = 1\n[extensions]\nobjectformat = sha256\n"
            }
            _ => "[core]\nrepositoryformatversion = 0\n",
        };
        let mut files = vec![(
            "packed-refs",
            tags.iter().map(|line| format!("{line}\n")).collect(),
        )];
        if self.branch.is_empty() {
            files.push(("HEAD", commit.unwrap_or_default()));
        } else {
            files.push(("HEAD", format!("ref: {}\n", self.branch)));
            files.extend(commit.map(|id| (self.branch.as_str(), id)));
        }
        files.extend((!self.shallow.is_empty()).then(|| ("shallow", self.shallow.clone())));
        for name in ["objects", "refs/heads", "refs/tags"] {
            dir.mkdir_all(name, 0o755)?;
        }
        dir.create("config", 0o644)?.write_all(config.as_bytes())?;
        for (name, text) in &files {
            dir.mkdir_all(
                Path::new("/").join(name).parent().unwrap_or(Path::new("/")),
                0o755,
            )?;
            dir.create(name, 0o644)?.write_all(text.as_bytes())?;
        }
        self.write_index(dir)?;
        Ok(files.iter().map(|(name, _)| name.into()).collect())
    }

    /// Creates a new index, because the host's index can refer to other files in its git directory.
    fn write_index(&self, dir: &ConfinedRootDir) -> io::Result<()> {
        const ENTRIES_FILE: &str = "entries";
        let entries = output(git(&self.checkout).args(["ls-files", "--stage", "-z"]))?;
        let update = |option: &str, input: &[u8]| {
            dir.create(ENTRIES_FILE, 0o600)?.write_all(input)?;
            let mut git = read_only_git(dir.path());
            git.args(["--git-dir=.", "-c", "core.splitIndex=false", "update-index", "-z"]);
            output(
                git.args(option.split(' '))
                    .stdin(Stdio::from(dir.open_read(ENTRIES_FILE)?)),
            )?;
            dir.unlink(ENTRIES_FILE)
        };
        update("--index-info", &entries)?;
        // `COPY` omits the deploy files, which must not make `git describe --dirty` report a change.
        let entries = String::from_utf8_lossy(&entries);
        let names = entries
            .split('\0')
            .filter_map(|entry| Some(entry.split_once(" 0\t")?.1));
        let deploy_files = names.filter(|name| name.ends_with(DEPLOY_FILE_SUFFIX));
        match String::from_iter(deploy_files.map(|name| format!("{name}\0"))).as_str() {
            "" => Ok(()),
            names => update("--skip-worktree --stdin", names.as_bytes()),
        }
    }
}
