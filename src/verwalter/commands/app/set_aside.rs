//! `verwalter app set-aside`, which downloads or deletes the files that a node keeps from a replaced instance.

use std::io::IsTerminal;

use common::application::command_line::SetAsideOptions;
use common::lithos_config::set_aside::SetAsideFiles;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::ssh::requests::ApplicationSshAction;

use super::run::run_on_node;
use super::target::{ApplicationClusterView, ApplicationTarget};

pub fn run(target: &ApplicationTarget, options: SetAsideOptions) -> CommandResult {
    let (id, deletes) = (options.id.as_str(), options.delete);
    if !deletes && std::io::stdout().is_terminal() {
        return Err(CommandFailure::usage(
            "set-aside writes a tar archive to standard output; redirect it with `> FILE`",
        ));
    }
    let view = target.query_for_action()?;
    let mut reports = view.reports.values();
    let report = reports.find(|report| report.set_aside.iter().any(|files| files.id == id));
    let report = report.ok_or_else(|| {
        format!(
            "no reachable node has the set-aside files {id:?}; see `vagga ps --on {}`",
            target.application
        )
    })?;
    let action = ApplicationSshAction::SetAside {
        id: id.into(),
        deletes,
    };
    run_on_node(target, &view, &report.node, action)
}

/// Returns the lines that name the files of all nodes, and the next step.
pub fn warning(application: &str, view: &ApplicationClusterView) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, report) in &view.reports {
        let describe = |files: &SetAsideFiles| format!("  {}: {} on {node}", files.id, files.path);
        lines.extend(
            report
                .set_aside
                .iter()
                .map(|files| sanitize_for_terminal(&describe(files))),
        );
    }
    if !lines.is_empty() {
        lines.insert(
            0,
            "warning: replaced instances have left files outside volumes, which no backup has:".into(),
        );
        lines.push(format!(
            "download them with `vagga set-aside --on {application} ID > files.tar`, and delete them with \
             `vagga set-aside --on {application} --delete ID`"
        ));
    }
    lines
}

pub fn print_warning(application: &str, view: &ApplicationClusterView) {
    for line in warning(application, view) {
        common::report!("{line}");
    }
}
