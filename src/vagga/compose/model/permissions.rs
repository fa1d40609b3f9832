//! The owners and modes of a Compose service's tmpfs mounts, secrets and configs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::service::FilePermissions;

use super::secrets::{FileContent, MountedFile};
use super::spec::SpecReader;
use crate::load::tree::ComposeYamlNode;

const TMPFS_MODE: u32 = 0o1777;
const FILE_MODE: u32 = 0o444;

impl SpecReader<'_> {
    pub fn file_permissions(&mut self) -> BTreeMap<PathBuf, FilePermissions> {
        let (item, service) = (self.item, self.service);
        let mut all = BTreeMap::new();
        for entry in item.get_list("tmpfs") {
            if let Some((path, options)) = entry.text().and_then(|text| text.split_once(':')) {
                let values = ["mode=", "uid=", "gid="]
                    .map(|key| options.rsplit(',').find_map(|option| option.strip_prefix(key)));
                all.insert(path.into(), self.permissions(entry, values, TMPFS_MODE));
            }
        }
        for entry in item.get_list("volumes") {
            if let (Some("tmpfs"), Some(path)) = (entry.get_text("type"), entry.get_text("target")) {
                let values = [entry.get("tmpfs").and_then(octal_mode), None, None];
                all.insert(path.into(), self.permissions(entry, values, TMPFS_MODE));
            }
        }
        all.retain(|_, tmpfs| (tmpfs.mode, tmpfs.uid, tmpfs.gid) != (TMPFS_MODE, 0, 0));
        for MountedFile {
            target,
            content,
            entry,
        } in service.files.iter().flatten()
        {
            let values = [octal_mode(entry), entry.get_text("uid"), entry.get_text("gid")];
            // Compose too ignores these options for a secret or config that has a `file`.
            if values != [None; 3] && matches!(content, FileContent::Text(text) if !text.is_empty()) {
                all.insert(target.clone(), self.permissions(entry, values, FILE_MODE));
            }
        }
        all
    }

    fn permissions(
        &mut self,
        entry: &ComposeYamlNode,
        [mode, uid, gid]: [Option<&str>; 3],
        default_mode: u32,
    ) -> FilePermissions {
        let mode = mode.and_then(|text| {
            let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
            let invalid = || entry.warning(format!("invalid mode {text:?}; write an octal one such as 0440"));
            self.differences
                .restriction(mode.filter(|mode| *mode <= 0o7777).ok_or_else(invalid))
        });
        let [uid, gid] = [uid, gid].map(|id| {
            let text = id.filter(|text| !text.is_empty()).unwrap_or("0");
            let invalid = |_| entry.warning(format!("invalid owner {text:?}; write a numeric ID"));
            self.differences
                .restriction(text.parse().map_err(invalid))
                .unwrap_or(0)
        });
        FilePermissions {
            mode: mode.unwrap_or(default_mode),
            uid,
            gid,
        }
    }
}

/// Without a leading zero, Compose reads a mode as octal or as decimal, depending on its quotes. [`super::keys`] reports
/// such a mode.
fn octal_mode(options: &ComposeYamlNode) -> Option<&str> {
    options.get_text("mode").filter(|text| text.starts_with('0'))
}
