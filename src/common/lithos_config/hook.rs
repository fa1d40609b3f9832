//! The commands that run after a service's start and before its stop.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::config::keys::keys;
use crate::container::overrides::ServiceSettingOverrides;

keys! {
    /// A command that runs in the container of a service, with the service's settings.
    #[derive(Default)]
    pub struct ServiceHook {
        /// The program and its arguments.
        command: Vec<String>,
        /// `USER` or `USER:GROUP`, by name or number. Defaults to the service's user.
        user: Option<String>,
        /// Working directory. Defaults to that of the service.
        work_dir: Option<PathBuf>,
        /// Environment variables, in addition to those of the service.
        environ: BTreeMap<String, String>,
    }
}

impl ServiceHook {
    pub fn overrides(&self) -> ServiceSettingOverrides {
        ServiceSettingOverrides {
            user: self.user.clone(),
            work_dir: self.work_dir.clone(),
            environ: self.environ.clone().into_iter().collect(),
        }
    }

    /// Returns the hook with `convert` applied to its command line and to the values of its variables.
    pub fn map_text(&self, mut convert: impl FnMut(&str) -> String) -> ServiceHook {
        let mut hook = self.clone();
        for text in hook.command.iter_mut().chain(hook.environ.values_mut()) {
            *text = convert(text);
        }
        hook
    }
}
