//! `vagga secret --on APP`.

use common::cli::{flag, option, options, positional};
use vagga_base::failure::{VaggaError, exit};
use vagga_deploy::secrets::{encryption as secret, env_file_import, show};

use super::application::{application, record_compose_files};
use super::{BuiltinCommand, Handler, VaggaGlobalOptions, VaggaProject};

options! {
    struct Options {
        /// Generate a random value of 64 hexadecimal digits
        is_random: bool = flag(&["--random"]),
        /// Open the production version of .env in $EDITOR
        edit: bool = flag(&["--edit"]),
        /// Print the value that the deploy file has
        show: bool = flag(&["--show"]),
        /// Import a whole environment file
        env_file: Option<String> = option(&["--env-file"], "FILE").once(),
        /// Project file whose production version is meant, such as .env
        project_file: Option<String> = option(&["--as"], "PATH").once(),
        /// Set the production content of a mounted project file
        file: Option<String> = option(&["--file"], "PATH").once(),
        /// Variables that get one value, from a prompt or from standard input
        names: Vec<String> = positional("name"),
    }
}

fn usage_error() -> VaggaError {
    VaggaError::new("secret needs either names, --edit, --env-file or --file")
        .with_exit(exit::USAGE)
        .with_hint(
            "use `NAME... [--random]`, `--edit [--as PATH]`, `--env-file FILE [--as PATH]`, `--file PATH [--random]`, \
             `NAME --show [--as PATH]` or `--file PATH --show`",
        )
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "secret",
    "Encrypt a secret and store it in the deploy file (needs --on)",
    &Handler::Project(run),
)
.examples(&[
    "vagga secret --on shop --edit",
    "vagga secret --on shop API_TOKEN",
    "vagga secret --on shop DB_PASSWORD MYSQL_PASSWORD --random",
    "vagga secret --on shop DB_PASSWORD --show",
    "vagga secret --on shop --env-file .env.production",
    "vagga secret --on shop --file db/password.txt --random",
])
.details(
    "
If a production environment file defines the variable, its value changes there.
A secret fills ${NAME} in the Compose file, and reaches the services that declare
the variable. Before you deploy, add a new variable to the service's `environment`,
or to the deploy file, as in `extra-variables: {web: [API_TOKEN]}`.
",
)
.uncommon()
.overridable();

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let application = application(globals, "secret")?;
    record_compose_files(project, globals, application, false)?;
    let (names, is_random) = (&options.names[..], options.is_random);
    let only_shows = options.show && !options.edit && !is_random;
    let result = match (
        names,
        [&options.env_file, &options.project_file, &options.file].map(Option::as_deref),
    ) {
        ([name], [None, source, None]) if only_shows => show::variable(project, application, name, source),
        ([], [None, None, Some(path)]) if only_shows => show::file(project, application, path),
        _ if options.show => Err(usage_error()),
        ([], [None, target, None]) if options.edit && !is_random => {
            vagga_deploy::edit_env_file(project, application, target)
        }
        _ if options.edit => Err(usage_error()),
        ([_, ..], [None, None, None]) => secret::set_variables(project, application, names, is_random),
        ([], [None, None, Some(path)]) => secret::set_file(project, application, path, is_random),
        ([], [Some(source), target, None]) if !is_random => {
            env_file_import::import(project, application, source, target)
        }
        _ => Err(usage_error()),
    };
    result.map(|()| 0)
}
