//! Checks that a deployment contains the commit of the running release.

use common::application::process::DeployedApplication;
use common::application::pulled_images::{CheckoutFindings, RevertedCommit};
use common::config::problem::sanitize_for_terminal;
use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use crate::facts::git::{git, is_commit_id};
use crate::interview;

/// Deploying another commit is a valid way to roll back, so only a person on a terminal is asked.
pub fn check(
    project: &VaggaProject,
    deployed: &DeployedApplication,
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
    let is_behind = is_ancestor("HEAD", commit);
    let has_history =
        text(&["rev-parse", "--is-shallow-repository"]).is_some_and(|text| text.trim() == "false");
    if !is_behind && !has_history {
        findings.notes.push(format!(
            "this checkout has no full git history to show that it contains the running commit {id} ({description})"
        ));
        return Ok(findings);
    }
    let problem = match is_behind {
        true => "is older than the running release",
        false => "lacks the commit of the running release",
    };
    log::warn!(
        "this checkout {problem}, so this deployment reverts {id} ({description}); if you did not intend that, \
         run `git pull` and deploy again"
    );
    if may_ask && interview::is_available() && !interview::confirm("Deploy anyway?")? {
        return Err(VaggaError::new("nothing was deployed").with_hint("run `git pull`, and deploy again"));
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
