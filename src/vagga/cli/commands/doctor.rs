//! The `vagga doctor` command, which checks that the host can run vagga.

use common::cli::output::print;
use vagga_base::failure::IoErrorContextExt;
use vagga_base::sandbox::apparmor;

use super::{BuiltinCommand, BuiltinCommandHandler, VaggaCliOptionSpec, flag};
use crate::{doctor, project};

const PACKAGES: VaggaCliOptionSpec = flag(
    &["--packages"],
    "Check only the host's packages; exit with code 1 if one is missing",
);
const APPARMOR_PROFILE: VaggaCliOptionSpec = flag(
    &["--apparmor-profile"],
    "Print an AppArmor profile for this copy of vagga",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "doctor",
    "Check that this host can run vagga, and suggest fixes",
    BuiltinCommandHandler::Standalone(|globals, parsed| {
        if parsed.has(APPARMOR_PROFILE.key) {
            let program = std::env::current_exe().with_action("find vagga's own path")?;
            print(&apparmor::profile(&program)).with_action("print the profile")?;
            return Ok(0);
        }
        if parsed.has(PACKAGES.key) {
            return Ok(doctor::check_packages());
        }
        let settings = project::user_settings(globals).unwrap_or_default();
        let storage = vagga_project::storage::root::locate(&settings, &|name| std::env::var(name).ok())?;
        Ok(doctor::run(&storage))
    }),
)
.examples(&["vagga doctor"])
.flags(&[PACKAGES, APPARMOR_PROFILE])
.uncommon();
