//! Stops the deployment of a checkout that is behind the running release, such as a repeated CI run.

use common::application::process::DeployedApplication;
use common::application::pulled_images::{CheckoutFindings, RevertedCommit};
use common::config::problem::sanitize_for_terminal;
use vagga_base::failure::{VaggaError, exit};
use vagga_project::config::VaggaProject;

use crate::facts::git::{git, is_commit_id};
use crate::interview;

/// The value of `--accept` that confirms an older commit.
pub const REVERT_ENTRY: &str = "revert";

pub fn check(
    project: &VaggaProject,
    deployed: &DeployedApplication,
    may_revert: bool,
    may_ask: bool,
) -> Result<CheckoutFindings, VaggaError> {
    let mut findings = CheckoutFindings::default();
    let Some(commit) = deployed.commit.as_deref().filter(|commit| is_commit_id(commit)) else {
        return Ok(findings);
    };
    let text =
        |arguments: &[&str]| git(project, arguments).map(|text| String::from_utf8_lossy(&text).into_owned());
    let is_ancestor = |older, newer| git(project, &["merge-base", "--is-ancestor", older, newer]).is_some();
    // A shallow clone lacks the parents of its commit, but has their IDs.
    let is_parent = || {
        let head = text(&["cat-file", "commit", "HEAD"]).unwrap_or_default();
        let mut headers = head.lines().take_while(|line| !line.is_empty());
        headers.any(|line| line.strip_prefix("parent ") == Some(commit))
    };
    if is_ancestor(commit, "HEAD") || is_parent() {
        return Ok(findings);
    }
    let local = text(&[
        "log",
        "-1",
        "--no-show-signature",
        "--format=\"%s\" by %an",
        commit,
        "--",
    ]);
    let description = local.unwrap_or_else(|| describe_recorded(deployed));
    let (id, description) = (format!("{commit:.8}"), sanitize_for_terminal(description.trim()));
    // A rebase or a squash replaces the running commit with a newer one. Commits that only this checkout has do not
    // count, unless it has had the running commit, because they would hide a missing `git pull`.
    let reflog = text(&["rev-list", "--walk-reflogs", "HEAD", "--"]).unwrap_or_default();
    let shared =
        text(&["merge-base", "HEAD", "@{upstream}"]).filter(|_| !reflog.lines().any(|id| id == commit));
    let time_of = |revision: &str| {
        let time = text(&["log", "-1", "--no-show-signature", "--format=%ct", revision, "--"])?;
        time.trim().parse::<u64>().ok()
    };
    let own_time = time_of(shared.as_deref().map_or("HEAD", str::trim));
    let times = own_time.zip(time_of(commit).or(deployed.commit_time));
    if !is_ancestor("HEAD", commit) && times.is_none_or(|(own, running)| own >= running) {
        findings.notes.push(format!(
            "the git history of this checkout does not show the running commit {id} ({description})"
        ));
        return Ok(findings);
    }
    let problem =
        format!("this checkout is behind the running release, and would revert {id} ({description})");
    let is_confirmed = may_revert
        || may_ask && interview::is_available() && interview::confirm(&format!("{problem}\nDeploy anyway?"))?;
    if !is_confirmed {
        return Err(VaggaError::new(problem)
            .with_exit(exit::CONFIG)
            .with_hint(format!(
            "run `git pull` and deploy again, or pass `--accept {REVERT_ENTRY}` to deploy this older commit"
        )));
    }
    findings.reverted_commit = Some(RevertedCommit { id, description });
    Ok(findings)
}

/// Describes a commit that this clone has not fetched.
fn describe_recorded(deployed: &DeployedApplication) -> String {
    let subject = deployed
        .commit_subject
        .as_ref()
        .map(|subject| format!("\"{subject}\" "));
    let author = match (&deployed.commit_author, &deployed.deployed_by) {
        (Some(author), _) => format!("by {author}"),
        (None, Some(deployer)) => format!("deployed by {deployer}"),
        (None, None) => "by an unknown author".into(),
    };
    subject.unwrap_or_default() + &author
}
