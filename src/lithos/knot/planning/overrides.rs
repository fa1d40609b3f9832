//! Checks and applies the options `--user`, `--env` and `--workdir` of `lithos cmd` and `lithos exec`.

use common::container::account::ImageUserAccount;
use common::container::overrides::ServiceSettingOverrides;
use serde_derive::{Deserialize, Serialize};
use sys::capability::CapabilitySet;
use sys::namespace::UserNamespaceIdMap;
use sys::path::ConfinedRootDir;

use super::compose::root_capabilities;
use super::load::LoadedContainerConfig;
use super::spec::{ContainerProcessSpec, ContainerSpec, ContainerUidGidSettings};
use crate::config::SandboxConfig;
use crate::policy;

/// Overrides that the sandbox allows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AllowedOverrides {
    pub account: Option<ImageUserAccount>,
    settings: ServiceSettingOverrides,
}

impl AllowedOverrides {
    /// `root` and `id_maps` are the container's. The maps are empty if it has no user namespace.
    pub fn check(
        settings: ServiceSettingOverrides,
        sandbox: &SandboxConfig,
        root: &ConfinedRootDir,
        id_maps: [&UserNamespaceIdMap; 2],
    ) -> Result<AllowedOverrides, String> {
        if !settings.environ.is_empty() && !sandbox.allow_environ {
            return Err("--env needs `allow-environ: true` in the sandbox".into());
        }
        if settings.environ.iter().any(|(name, _)| name.is_empty()) {
            return Err("a variable of --env has no name; write NAME=VALUE".into());
        }
        let account = settings
            .user
            .as_ref()
            .map(|user| ImageUserAccount::find(root, user))
            .transpose()?;
        if let Some(account) = &account {
            policy::ensure_no_violations(policy::check_account(sandbox, account, id_maps))?;
        }
        Ok(AllowedOverrides { account, settings })
    }

    /// Changes the settings of a process. The process gains no capabilities.
    pub fn apply(self, process: &mut ContainerProcessSpec, ids: &mut ContainerUidGidSettings) {
        process.set_environment(self.settings.variables(self.account.as_ref(), ids.uid));
        if let Some(account) = self
            .account
            .filter(|account| self.settings.replaces_ids(account, ids.uid))
        {
            if ids.uid == 0 && account.uid != 0 {
                process.capabilities = CapabilitySet::empty();
            }
            ids.uid = account.uid;
            ids.gid = account.gid;
            ids.groups = account.groups;
        }
        process.workdir.extend(self.settings.work_dir);
    }
}

/// Applies the options of `lithos cmd` to a finished spec, so that they do not change the owners of volumes.
pub fn apply_to_command(
    json: &str,
    loaded: &LoadedContainerConfig,
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    let settings = serde_json::from_str(json)
        .map_err(|e| format!("cannot read the options of lithos cmd: {e}; reinstall lithos"))?;
    let id_maps = [&spec.ids.uid_map, &spec.ids.gid_map];
    AllowedOverrides::check(settings, &loaded.sandbox, &loaded.image.root, id_maps)?
        .apply(&mut spec.process, &mut spec.ids);
    if spec.ids.uid == 0 {
        spec.process.capabilities = root_capabilities(&loaded.container);
        spec.process.ambient = false;
    }
    Ok(())
}
