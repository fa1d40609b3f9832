//! The options `--user`, `--env` and `--workdir`, which vagga passes through verwalter to lithos.

use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::account::ImageUserAccount;
use crate::cli::{CliOption, option, options};

/// The environment variable that passes [`ServiceSettingOverrides`] as JSON between the programs of a node. Every
/// local user could read them in an argument.
pub const OVERRIDES_VARIABLE: &str = "LITHOS_OVERRIDES";

pub const USER: CliOption =
    option(&["-u", "--user"], "USER[:GROUP]").help("Run as this user instead of the service's user");
pub const ENV: CliOption = option(&["-e", "--env"], "NAME=VALUE")
    .help("Add to the service's environment variables; NAME alone passes on your value");
pub const WORK_DIR: CliOption = option(&["-w", "--workdir"], "DIR")
    .help("Run in this directory instead of the service's working directory");

options! {
    #![to_args]

    #[derive(Default)]
    pub struct OverrideOptions {
        user: Option<String> = USER,
        environ: Vec<String> = ENV,
        work_dir: Option<PathBuf> = WORK_DIR,
    }
}

impl OverrideOptions {
    /// A variable without `=` gets its value from this process's environment.
    pub fn resolve(&self) -> ServiceSettingOverrides {
        let variable = |text: &String| match text.split_once('=') {
            Some((name, value)) => Some((name.into(), value.into())),
            None => std::env::var(text).ok().map(|value| (text.clone(), value)),
        };
        ServiceSettingOverrides {
            user: self.user.clone(),
            work_dir: self.work_dir.clone(),
            environ: self.environ.iter().filter_map(variable).collect(),
        }
    }
}

/// Changes to a service's settings for one program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSettingOverrides {
    /// `USER` or `USER:GROUP`.
    pub user: Option<String>,
    pub work_dir: Option<PathBuf>,
    pub environ: Vec<(String, String)>,
}

impl ServiceSettingOverrides {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether `account`, to which `user` has resolved, replaces the IDs of a service that runs as
    /// `service_uid`. Naming the service's own user keeps its groups.
    pub fn replaces_ids(&self, account: &ImageUserAccount, service_uid: u32) -> bool {
        account.uid != service_uid || self.user.as_ref().is_some_and(|user| user.contains(':'))
    }

    /// Returns the variables to set, in order. Another user gets its own `HOME`, unless `environ` sets one.
    pub fn variables(&self, account: Option<&ImageUserAccount>, service_uid: u32) -> Vec<(String, String)> {
        let other_user = account.filter(|account| account.uid != service_uid);
        let home = other_user.map(|account| ("HOME".into(), account.home.as_deref().unwrap_or("/").into()));
        home.into_iter().chain(self.environ.clone()).collect()
    }

    /// Returns the overrides in [`OVERRIDES_VARIABLE`] if no option has set any.
    pub fn or_inherited(self) -> Result<Self, String> {
        match std::env::var(OVERRIDES_VARIABLE) {
            Ok(json) if self.is_empty() => serde_json::from_str(&json)
                .map_err(|e| format!("cannot read {OVERRIDES_VARIABLE}: {e}; unset that variable")),
            _ => Ok(self),
        }
    }
}
