//! Warns about a service that runs a development server, and offers to replace its command.

use vagga_base::ids;
use vagga_project::config::ProjectConfig;
use vagga_run::planning::image_command;

use super::problems::DeploymentProblems;
use super::processes::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerStep, QuestionStage};
use crate::known_programs::servers::{self, DevelopmentServer};
use crate::notes::warn_once;

/// Checks the command of `service`, which may come from its image.
pub fn check(
    project: &ProjectConfig,
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let info = &service.info;
    let resolve = || {
        let container = project.containers.get(&info.container)?;
        let maps = ids::maps_for(&container.uids, &container.gids).ok()?;
        image_command::resolve(info, context.images.get(&info.container)?, &maps, &[]).ok()
    };
    let run = resolve().map_or_else(|| info.run.clone(), |(resolved, _)| resolved.run);
    let Some(server) = servers::development_server(&run) else {
        return;
    };
    let (name, file) = (&service.name, context.file);
    let port = service.release.port.or(servers::default_port(&run));
    let example = production_command(server, port.unwrap_or_default(), context);
    warn_once!(
        "{name}: runs a development server; set a production command with `run` in {}, and install its \
         program in the image. For example:\n  run: {{{name}: {example:?}}}",
        file.name
    );
    if context.deployed.version.is_none()
        && context.rules.is_at_least_0_14()
        && !file.config.run.contains_key(name)
    {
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

fn production_command(server: DevelopmentServer, port: u16, context: &DeploymentContext) -> String {
    let gunicorn = |module: &str| format!("gunicorn --bind 0.0.0.0:{port} {module}");
    match server {
        DevelopmentServer::Django => {
            let files = context.files.selection.files.iter();
            let mut packages = files
                .filter(|path| path.ends_with("wsgi.py"))
                .filter_map(|path| path.parent()?.file_name()?.to_str());
            let only = packages.next().filter(|_| packages.next().is_none());
            gunicorn(&format!("{}.wsgi", only.unwrap_or("PROJECT")))
        }
        DevelopmentServer::Flask => gunicorn("MODULE:app"),
        DevelopmentServer::Laravel => format!("frankenphp php-server --root public --listen :{port}"),
    }
}
