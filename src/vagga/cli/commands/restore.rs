//! `vagga restore`, which replaces the volumes of an application, or the development volumes.

use common::application::command_line::{NEEDS_ON, RestoreOptions};
use common::cli::{GivenOptions, options};
use vagga_base::failure::exit;
use vagga_deploy::restore::{self, LocalRestoreRequest};

use super::application::{check_application_name, forward};
use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions};

options! {
    struct Options {
        restore: RestoreOptions,
        given: GivenOptions,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "restore",
    "Replace volumes with a backup of an application",
    &Handler::Standalone(run),
)
.examples(&[
    "vagga restore --on shop 51b7aa03",
    "vagga restore --on shop --at 10m",
    "vagga restore --on staging --from shop --unsealed",
    "vagga restore --from shop",
])
.details(
    "\nWithout --on, --from fills the development volumes, and only --at, --other-volumes and --yes apply.\n",
)
.uncommon()
.overridable();

fn run(globals: &VaggaGlobalOptions, Options { restore, given }: Options) -> Result<u8, VaggaError> {
    if globals.application.is_some() {
        return forward("restore", globals, restore);
    }
    let usage = |message: &str| {
        VaggaError::new(message).with_exit(exit::USAGE).with_hint(
            "write `vagga restore --on APP` for a deployed application, or `vagga restore --from APP` for the development volumes",
        )
    };
    if let Some(option) = given.find::<RestoreOptions>(NEEDS_ON) {
        return Err(usage(&format!("{} requires --on", option.names[0])));
    }
    let application = restore
        .from
        .as_deref()
        .ok_or_else(|| usage("restore needs the name of an application"))?;
    check_application_name(application, "vagga restore --from APP")?;
    if restore.time.at.is_some() && restore.id.is_some() {
        return Err(VaggaError::new("--at cannot be combined with the ID of a backup").with_exit(exit::USAGE));
    }
    let request = LocalRestoreRequest {
        application,
        id: restore.id.as_deref(),
        time: restore.time,
        is_confirmed: restore.yes,
        build_mode: globals.build_mode,
    };
    restore::run(&crate::project::load_checked(globals)?, &request).map(|()| 0)
}
