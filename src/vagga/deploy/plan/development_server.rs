//! Names a service that runs a development server, and offers to replace its command.

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerStep, QuestionStage};
use crate::known_programs::servers;

/// Checks the command of `service`, which may come from its image.
pub fn check(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let info = &service.info;
    let resolved = context
        .images
        .get(&info.container)
        .and_then(|image| image.resolve_command(info).ok());
    let run = resolved.map_or_else(|| info.run.clone(), |resolved| resolved.run);
    let Some(server) = servers::development_server(&run) else {
        return;
    };
    let name = &service.name;
    let file = context.file;
    let port = service.record.main_port().or(servers::default_port(&run));
    let example = server.production_command(port.unwrap_or_default(), &context.files.selection.files);
    context.notes.info(format!(
        "{name}: runs a development server; set a production command with `run` in {}, and install its \
         program in the image. For example:\n  run: {{{name}: {example:?}}}",
        file.name
    ));
    if context.deployed.version.is_none() && !file.config.run.contains_key(name) {
        problems.ask(
            QuestionStage::Offers,
            format!(
                "{name} runs a development server. A replacement must be installed in the image, and may not \
                 serve static files.\nFor example: {example}"
            ),
            AnswerStep::EnterCommand(name.clone()),
        );
    }
}
