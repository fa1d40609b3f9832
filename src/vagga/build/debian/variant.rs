//! Defines the bootstrap variants, each of which selects the initial packages of a new Debian or Ubuntu
//! system.

use serde_derive::{Deserialize, Serialize};

use super::packages::{Package, Priority};

/// The set of packages that a new Debian or Ubuntu system starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Variant {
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

impl Variant {
    /// Parses a variant name as written in `vagga.yaml`.
    pub fn parse(name: &str) -> Option<Variant> {
        Some(match name {
            "essential" => Variant::Essential,
            "apt" => Variant::Apt,
            "minbase" => Variant::Minbase,
            "buildd" => Variant::Buildd,
            "standard" => Variant::Standard,
            _ => return None,
        })
    }

    /// Returns the variant's name as written in `vagga.yaml`.
    pub fn name(self) -> &'static str {
        match self {
            Variant::Essential => "essential",
            Variant::Apt => "apt",
            Variant::Minbase => "minbase",
            Variant::Buildd => "buildd",
            Variant::Standard => "standard",
        }
    }

    /// Returns whether the variant includes `package` because of its priority or `Essential` flag, regardless
    /// of dependencies.
    pub fn wants(self, package: Package<'_>) -> bool {
        let lowest = match self {
            Variant::Essential | Variant::Apt => return package.essential(),
            Variant::Minbase | Variant::Buildd => Priority::Required,
            Variant::Standard => Priority::Standard,
        };
        package.essential() || package.priority() <= lowest
    }

    /// Returns the names of the packages that the variant adds regardless of their priority.
    pub fn extra(self) -> &'static [&'static str] {
        match self {
            Variant::Essential => &[],
            Variant::Apt | Variant::Minbase | Variant::Standard => &["apt"],
            Variant::Buildd => &["apt", "build-essential"],
        }
    }
}
