//! Defines the predefined package sets, such as `minbase`, that a new Debian or Ubuntu system can start with.
//! As in debootstrap, they are called variants.

use serde_derive::{Deserialize, Serialize};

use super::packages::{DebianPackagePriority, DebianPackageRef};

/// The set of packages that a new Debian or Ubuntu system starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DebianBootstrapVariant {
    /// Packages marked `Essential: yes`.
    Essential,
    /// Essential packages and apt.
    Apt,
    /// Packages with priority `required`, and apt.
    Minbase,
    /// The `Minbase` packages and `build-essential`.
    Buildd,
    /// Packages with priority `required`, `important` or `standard`, and apt.
    Standard,
}

impl DebianBootstrapVariant {
    /// Parses a variant name as written in `vagga.yaml`.
    pub fn parse(name: &str) -> Option<DebianBootstrapVariant> {
        Some(match name {
            "essential" => DebianBootstrapVariant::Essential,
            "apt" => DebianBootstrapVariant::Apt,
            "minbase" => DebianBootstrapVariant::Minbase,
            "buildd" => DebianBootstrapVariant::Buildd,
            "standard" => DebianBootstrapVariant::Standard,
            _ => return None,
        })
    }

    /// Returns the variant's name as written in `vagga.yaml`.
    pub fn name(self) -> &'static str {
        match self {
            DebianBootstrapVariant::Essential => "essential",
            DebianBootstrapVariant::Apt => "apt",
            DebianBootstrapVariant::Minbase => "minbase",
            DebianBootstrapVariant::Buildd => "buildd",
            DebianBootstrapVariant::Standard => "standard",
        }
    }

    /// Returns whether this package set includes `package` because of its `Priority` or `Essential` field.
    /// Dependencies are not considered.
    pub fn includes(self, package: DebianPackageRef<'_>) -> bool {
        let lowest = match self {
            DebianBootstrapVariant::Essential | DebianBootstrapVariant::Apt => return package.essential(),
            DebianBootstrapVariant::Minbase | DebianBootstrapVariant::Buildd => {
                DebianPackagePriority::Required
            }
            DebianBootstrapVariant::Standard => DebianPackagePriority::Standard,
        };
        package.essential() || package.priority() <= lowest
    }

    /// Returns the names of the packages that this package set always includes, regardless of their
    /// `Priority` field.
    pub fn extra_packages(self) -> &'static [&'static str] {
        match self {
            DebianBootstrapVariant::Essential => &[],
            DebianBootstrapVariant::Apt
            | DebianBootstrapVariant::Minbase
            | DebianBootstrapVariant::Standard => &["apt"],
            DebianBootstrapVariant::Buildd => &["apt", "build-essential"],
        }
    }
}
