//! `vagga backup`, `backups` and `restore`.

use vagga_base::failure::exit;
use vagga_deploy::restore::{self, LocalRestoreRequest};

use super::application::{JSON, check_application_name, forward, optional};
use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, flag,
};

pub const BACKUP: BuiltinCommand = BuiltinCommand::new(
    "backup",
    "Back up the volumes of an application (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&BACKUP, globals, parsed)),
)
.examples(&["vagga backup --on shop"])
.flags(&[flag(
    &["--check"],
    "Also read all stored backups to find damage, and prune them",
)])
.uncommon()
.overridable();

const DOWNLOAD: VaggaCliOptionSpec = flag(
    &["--download"],
    "Write this file of a backup to standard output, or this directory as a tar archive",
)
.takes("VOLUME/PATH")
.once();

pub const BACKUPS: BuiltinCommand = BuiltinCommand::new(
    "backups",
    "List the backups of an application (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&BACKUPS, globals, parsed)),
)
.examples(&[
    "vagga backups --on shop",
    "vagga backups --on shop --download uploads/logo.png > logo.png",
])
.flags(&[JSON, DOWNLOAD])
.positionals(&[optional(
    "id",
    "With --download, the backup to read (default: the latest)",
)])
.uncommon()
.overridable();

const FROM: VaggaCliOptionSpec = flag(
    &["--from"],
    "Use a backup of this application; without --on, fill the development volumes",
)
.takes("APP")
.once();
const AT: VaggaCliOptionSpec = flag(
    &["--at"],
    "Restore PostgreSQL as of this time, such as 10m or '2026-12-24 18:00:00'",
)
.takes("TIME")
.once();
const OTHER_VOLUMES: VaggaCliOptionSpec = flag(
    &["--other-volumes"],
    "With --at, `keep` the volumes without PostgreSQL, or take their previous `backup`",
)
.takes("CHOICE")
.once();
const VOLUME: VaggaCliOptionSpec = flag(
    &["--volume"],
    "With --on, replace only this volume; may be repeated",
)
.takes("NAME");
const UNDO: VaggaCliOptionSpec = flag(
    &["--undo"],
    "With --on, return to the data from before the last restore",
);
const WITH_RELEASE: VaggaCliOptionSpec = flag(
    &["--with-release"],
    "With --on, return to the data's release without asking (the default with --yes)",
);
const DATA_ONLY: VaggaCliOptionSpec = flag(
    &["--data-only"],
    "With --on, keep the running release, even if the data belongs to another one",
);
const RESTORE_SECRETS: VaggaCliOptionSpec = flag(
    &["--restore-secrets"],
    "With --on, also restore the earlier values of secrets that have been replaced",
);
const YES: VaggaCliOptionSpec = flag(&["--yes"], "Replace the data without asking");
const ALLOW_EMPTY_VOLUMES: VaggaCliOptionSpec = flag(
    &["--allow-empty-volumes"],
    "With --on, let the volumes that the backup lacks start empty",
);
const UNSEALED: VaggaCliOptionSpec = flag(
    &["--unsealed"],
    "With --on and --from, accept that the application can repeat the other one's payments and mail",
);

pub const RESTORE: BuiltinCommand = BuiltinCommand::new(
    "restore",
    "Replace volumes with a backup of an application",
    BuiltinCommandHandler::Standalone(run_restore),
)
.examples(&[
    "vagga restore --on shop 51b7aa03",
    "vagga restore --on shop --at 10m",
    "vagga restore --on staging --from shop --unsealed",
    "vagga restore --from shop",
])
.flags(&[
    FROM,
    AT,
    OTHER_VOLUMES,
    VOLUME,
    UNDO,
    WITH_RELEASE,
    DATA_ONLY,
    RESTORE_SECRETS,
    YES,
    ALLOW_EMPTY_VOLUMES,
    UNSEALED,
])
.positionals(&[optional(
    "id",
    "Backup to restore, or restore to undo (default: the latest)",
)])
.uncommon()
.overridable();

fn run_restore(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    if globals.application.is_some() {
        return forward(&RESTORE, globals, parsed);
    }
    let usage = |message: &str| {
        VaggaError::new(message).with_exit(exit::USAGE).with_hint(
            "write `vagga restore --on APP` for a deployed application, or `vagga restore --from APP` for the development volumes",
        )
    };
    if let Some(option) = [
        VOLUME,
        UNDO,
        WITH_RELEASE,
        DATA_ONLY,
        RESTORE_SECRETS,
        ALLOW_EMPTY_VOLUMES,
        UNSEALED,
    ]
    .iter()
    .find(|option| parsed.has(option.key))
    {
        return Err(usage(&format!("{} requires --on", option.names[0])));
    }
    let application = parsed
        .last(FROM.key)
        .ok_or_else(|| usage("restore needs the name of an application"))?;
    check_application_name(application, "vagga restore --from APP")?;
    if parsed.has(AT.key) && !parsed.positionals.is_empty() {
        return Err(VaggaError::new("--at cannot be combined with the ID of a backup").with_exit(exit::USAGE));
    }
    let request = LocalRestoreRequest {
        application,
        id: parsed.positionals.first().map(String::as_str),
        at: parsed.last(AT.key),
        other_volumes: parsed.last(OTHER_VOLUMES.key),
        is_confirmed: parsed.has(YES.key),
        build_mode: globals.build_mode,
    };
    restore::run(&crate::project::load_checked(globals)?, &request).map(|()| 0)
}
