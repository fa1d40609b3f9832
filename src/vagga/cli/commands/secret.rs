//! `vagga secret --on APP`.

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_base::failure::{VaggaError, exit};
use vagga_deploy::secrets::{encryption as secret, env_file_import, show};

use super::application::{application, optional, record_compose_files};
use super::{BuiltinCommand, BuiltinCommandHandler, VaggaCliOptionSpec, flag};

const RANDOM: VaggaCliOptionSpec = flag(&["--random"], "Generate a random value of 64 hexadecimal digits");
const EDIT: VaggaCliOptionSpec = flag(&["--edit"], "Open the production version of .env in $EDITOR");
const SHOW: VaggaCliOptionSpec = flag(&["--show"], "Print the value that the deploy file has");
const ENV_FILE: VaggaCliOptionSpec = flag(&["--env-file"], "Import a whole environment file")
    .takes("FILE")
    .once();
const AS: VaggaCliOptionSpec = flag(
    &["--as"],
    "Project file whose production version is meant, such as .env",
)
.takes("PATH")
.once();
const FILE: VaggaCliOptionSpec = flag(
    &["--file"],
    "Set the production content of a mounted project file",
)
.takes("PATH")
.once();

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
    BuiltinCommandHandler::Project(|project, globals, parsed| {
        let application = application(globals, "secret")?;
        record_compose_files(project, globals, application, false)?;
        let (names, is_random) = (parsed.positionals_from(0), parsed.has(RANDOM.key));
        let only_shows = parsed.has(SHOW.key) && !parsed.has(EDIT.key) && !is_random;
        let result = match (names, [ENV_FILE, AS, FILE].map(|option| parsed.last(option.key))) {
            ([name], [None, source, None]) if only_shows => {
                show::variable(project, application, name, source)
            }
            ([], [None, None, Some(path)]) if only_shows => show::file(project, application, path),
            _ if parsed.has(SHOW.key) => Err(usage_error()),
            ([], [None, target, None]) if parsed.has(EDIT.key) && !is_random => {
                vagga_deploy::edit_env_file(project, application, target)
            }
            _ if parsed.has(EDIT.key) => Err(usage_error()),
            ([_, ..], [None, None, None]) => secret::set_variables(project, application, names, is_random),
            ([], [None, None, Some(path)]) => secret::set_file(project, application, path, is_random),
            ([], [Some(source), target, None]) if !is_random => {
                env_file_import::import(project, application, source, target)
            }
            _ => Err(usage_error()),
        };
        result.map(|()| 0)
    }),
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
.flags(&[RANDOM, EDIT, SHOW, ENV_FILE, AS, FILE])
.positionals(&[PositionalArg {
    arity: PositionalArgArity::Rest,
    ..optional(
        "name",
        "Variables that get one value, from a prompt or from standard input",
    )
}])
.uncommon()
.overridable();
