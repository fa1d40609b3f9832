//! Asks which directories inside a mount of code hold data.

use std::path::Path;

use super::DeploymentInterview;
use super::prompt::{self, NoAnswer};
use crate::deploy_file::MountPurpose;
use crate::plan::question::DataDirRequest;

impl DeploymentInterview<'_> {
    pub(super) fn enter_data_dirs(&self, request: &DataDirRequest) -> Result<(), NoAnswer> {
        for (number, dir) in (1..).zip(&request.offered) {
            common::report!("  {number}) ./{}  ignored by git", dir.display());
        }
        let parse = |line: &str| {
            if line.is_empty() {
                return Ok(None);
            }
            // A list such as `1, 2` must not become the name of a directory.
            let dir = if line.chars().all(|c| c.is_ascii_digit() || ", ".contains(c)) {
                let mut offers = (1usize..).zip(&request.offered);
                offers
                    .find(|(number, _)| line.parse() == Ok(*number))
                    .map(|(_, dir)| dir.as_path())
            } else {
                Some(Path::new(line))
            };
            dir.and_then(|dir| request.key(dir)).map(Some).ok_or_else(|| {
                format!(
                    "enter one listed number, or one path such as ./{} that has no mount of its own",
                    request.source.join("DIR").display()
                )
            })
        };
        while let Some(key) = prompt::read("Directory to keep, or Enter to continue", None, parse)? {
            self.edit(|config| config.mounts.insert(key, MountPurpose::data))?;
        }
        self.edit(|config| config.accept(&request.discarded_entries(&config.mounts)))
    }
}
