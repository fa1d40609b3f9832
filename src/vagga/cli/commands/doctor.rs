//! The `vagga doctor` command, which checks that the host can run vagga.

use common::cli::output::print;
use common::cli::{flag, options};
use vagga_base::failure::IoErrorContextExt;
use vagga_base::sandbox::apparmor;

use super::{BuiltinCommand, Handler};
use crate::{doctor, project};

options! {
    struct Options {
        /// Check only the host's packages; exit with code 1 if one is missing
        packages: bool = flag(&["--packages"]),
        /// Print an AppArmor profile for this copy of vagga
        apparmor_profile: bool = flag(&["--apparmor-profile"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "doctor",
    "Check that this host can run vagga, and suggest fixes",
    &Handler::Standalone(|globals, options: Options| {
        if options.apparmor_profile {
            let program = std::env::current_exe().with_action("find vagga's own path")?;
            print(&apparmor::profile(&program)).with_action("print the profile")?;
            return Ok(0);
        }
        if options.packages {
            return Ok(doctor::check_packages());
        }
        let settings = project::user_settings(globals).unwrap_or_default();
        let storage = vagga_project::storage::root::locate(&settings, &|name| std::env::var(name).ok())?;
        Ok(doctor::run(&storage))
    }),
)
.examples(&["vagga doctor"])
.uncommon();
