//! Selects the rules by which a project is exported. An upgrade of vagga must not change a deployed application.

use common::application::process::DeployedApplication;
use vagga_base::failure::VaggaError;

use crate::deploy_file::ApplicationDeployFile;

/// The version of vagga whose defaults apply to an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeploymentRules {
    V0_11,
    V0_12,
    V0_14,
}

impl DeploymentRules {
    /// Returns the rules of the deploy file, or else those of the running release, or else the newest ones.
    pub fn select(file: &ApplicationDeployFile, deployed: &DeployedApplication) -> Result<Self, VaggaError> {
        let all = [
            DeploymentRules::V0_11,
            DeploymentRules::V0_12,
            DeploymentRules::V0_14,
        ];
        match (
            file.config.rules.as_ref().or(deployed.rules.as_ref()),
            &deployed.version,
        ) {
            (None, None) => Ok(DeploymentRules::V0_14),
            (None, Some(_)) => Ok(DeploymentRules::V0_11),
            (Some(name), _) => all.into_iter().find(|rules| rules.name() == name).ok_or_else(|| {
                file.error(
                    &["rules"],
                    &format!("this vagga does not have the rules of version {name:?}"),
                )
                .with_hint("upgrade vagga, or set `rules` to \"0.11\", \"0.12\" or \"0.14\"")
            }),
        }
    }

    pub fn is_at_least_0_14(self) -> bool {
        self >= DeploymentRules::V0_14
    }

    pub fn name(self) -> &'static str {
        match self {
            DeploymentRules::V0_11 => "0.11",
            DeploymentRules::V0_12 => "0.12",
            DeploymentRules::V0_14 => "0.14",
        }
    }
}
