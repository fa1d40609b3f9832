//! `vagga --on APP _secret`.

use super::application::{application, optional};
use super::{flag, BuiltinCommand, BuiltinCommandHandler, VaggaCliOptionSpec};
use crate::cli::{PositionalArg, PositionalArgArity};
use crate::vagga::application::secret;

const RANDOM: VaggaCliOptionSpec = flag(&["--random"], "Generate a random value of 64 hexadecimal digits");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_secret",
    "Encrypt a secret and store it in the deploy file (needs --on)",
    BuiltinCommandHandler::Project(|project, globals, parsed| {
        let application = application(globals, "_secret")?;
        secret::set(project, application, parsed.positional(0), parsed.has(RANDOM.key))
    }),
)
.examples(&[
    "vagga --on shop _secret API_TOKEN",
    "vagga --on shop _secret SECRET_KEY --random",
])
.flags(&[RANDOM])
.positionals(&[PositionalArg {
    arity: PositionalArgArity::Required,
    ..optional(
        "name",
        "Environment variable; its value comes from a prompt or from standard input",
    )
}])
.uncommon()
.overridable();
