//! Tests that clone and export repositories created in a temporary directory.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

static NEXT_DIR_ID: AtomicUsize = AtomicUsize::new(0);

struct GitRepositoryFixture(PathBuf);

impl Drop for GitRepositoryFixture {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl GitRepositoryFixture {
    /// Creates a temporary directory with a cache, an output directory and the repository `r`, which has one
    /// commit.
    fn new() -> GitRepositoryFixture {
        let n = NEXT_DIR_ID.fetch_add(1, Ordering::Relaxed);
        let temp =
            GitRepositoryFixture(std::env::temp_dir().join(format!("vagga-git-{}-{n}", std::process::id())));
        for dir in ["r/tests", "cache", "out"] {
            fs::create_dir_all(temp.0.join(dir)).unwrap();
        }
        temp.git("r", &["init", "-q", "-b", "main"]);
        fs::write(temp.0.join("r/tests/a"), "1").unwrap();
        fs::write(temp.0.join("r/ver"), "$Format:%H$").unwrap();
        fs::write(
            temp.0.join("r/.gitattributes"),
            "tests export-ignore\nver export-subst\n",
        )
        .unwrap();
        temp.commit("r");
        temp
    }

    fn git(&self, dir: &str, arguments: &[&str]) -> String {
        let output = Command::new("git")
            .current_dir(self.0.join(dir))
            .args([
                "-c",
                "user.name=n",
                "-c",
                "user.email=e@x",
                "-c",
                "protocol.file.allow=always",
            ])
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn commit(&self, dir: &str) -> String {
        self.git(dir, &["add", "-A"]);
        self.git(dir, &["commit", "-q", "-m", "x"]);
        self.git(dir, &["rev-parse", "HEAD"])
    }

    fn source(&self) -> GitRepositoryLocation {
        let url = format!("file://{}", self.0.join("r").display());
        GitRepositoryLocation::from_step_url(&url, Path::new("/nonexistent"), &Default::default()).unwrap()
    }

    /// Exports a revision or branch to a new directory and returns its path.
    fn export(&self, revision: Option<&str>, branch: Option<&str>) -> Result<PathBuf, VaggaError> {
        let request = GitCheckoutRequest {
            source: self.source(),
            revision,
            branch,
        };
        let program = GitCommandRunner::new(&request.source, true);
        let commit = clone::fetch_commit(&program, &self.0.join("cache"), &request)?;
        let out = self
            .0
            .join(format!("out/{}", NEXT_DIR_ID.fetch_add(1, Ordering::Relaxed)));
        fs::create_dir(&out).unwrap();
        export(&program, &commit, &ConfinedRootDir::open(&out).unwrap())?;
        Ok(out)
    }
}

#[test]
fn export_matches_checkout_without_git_directory() {
    let temp = GitRepositoryFixture::new();
    let out = temp.export(None, None).unwrap();
    assert_eq!(fs::read(out.join("tests/a")).unwrap(), b"1");
    assert_eq!(fs::read(out.join("ver")).unwrap(), b"$Format:%H$");
    assert!(!out.join(".git").exists());
}

#[test]
fn follows_updated_branches_and_remote_head() {
    let temp = GitRepositoryFixture::new();
    let first = temp.git("r", &["rev-parse", "HEAD"]);
    temp.export(None, Some("main")).unwrap();
    fs::write(temp.0.join("r/tests/a"), "2").unwrap();
    temp.commit("r");
    let read = |out: PathBuf| fs::read_to_string(out.join("tests/a")).unwrap();
    assert_eq!(read(temp.export(None, Some("main")).unwrap()), "2");
    assert_eq!(read(temp.export(Some(&first), None).unwrap()), "1");
    temp.git("r", &["checkout", "-q", "-b", "other"]);
    fs::write(temp.0.join("r/tests/a"), "3").unwrap();
    temp.commit("r");
    temp.git("r", &["branch", "-q", "-D", "main"]);
    assert_eq!(read(temp.export(None, None).unwrap()), "3");
    let error = temp.export(None, Some("main")).unwrap_err();
    assert!(error.message.contains("there is no branch main"), "{error}");
}

#[test]
fn cached_commit_is_exported_without_the_remote() {
    let temp = GitRepositoryFixture::new();
    let first = temp.git("r", &["rev-parse", "HEAD"]);
    temp.export(None, None).unwrap();
    fs::rename(temp.0.join("r"), temp.0.join("gone")).unwrap();
    temp.export(Some(&first), None).unwrap();
    assert!(temp.export(None, None).is_err());
    fs::rename(temp.0.join("gone"), temp.0.join("r")).unwrap();
}

#[test]
fn fetches_commit_that_is_on_no_branch() {
    let temp = GitRepositoryFixture::new();
    temp.export(None, None).unwrap();
    temp.git("r", &["checkout", "-q", "--detach"]);
    fs::write(temp.0.join("r/tests/a"), "loose").unwrap();
    let loose = temp.commit("r");
    temp.git("r", &["checkout", "-q", "main"]);
    temp.git("r", &["config", "uploadpack.allowAnySHA1InWant", "true"]);
    let out = temp.export(Some(&loose), None).unwrap();
    assert_eq!(fs::read(out.join("tests/a")).unwrap(), b"loose");
    let error = temp.export(Some("nosuch"), None).unwrap_err();
    assert!(
        error.message.contains("there is no commit or tag nosuch"),
        "{error}"
    );
}

#[test]
fn lists_submodules() {
    let temp = GitRepositoryFixture::new();
    let id = temp.git("r", &["rev-parse", "HEAD"]);
    temp.git("", &["init", "-q", "-b", "main", "outer"]);
    temp.git("outer", &["submodule", "--quiet", "add", "../r", "lib/inner"]);
    temp.commit("outer");
    let url = format!("file://{}", temp.0.join("outer").display());
    let source =
        GitRepositoryLocation::from_step_url(&url, Path::new("/nonexistent"), &Default::default()).unwrap();
    let request = GitCheckoutRequest {
        source: source.clone(),
        revision: None,
        branch: None,
    };
    let program = GitCommandRunner::new(&source, true);
    let commit = clone::fetch_commit(&program, &temp.0.join("cache"), &request).unwrap();
    let modules = submodules::list(&program, &commit).unwrap();
    let expected = submodules::GitSubmodule {
        path: "lib/inner".into(),
        commit: id,
        url: Some("../r".into()),
    };
    assert_eq!(modules, [expected]);
    let inner = source.submodule("../r", Path::new("/nonexistent")).unwrap();
    assert_eq!(inner.address, temp.source().address);
}
