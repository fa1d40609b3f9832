//! Finds the [layers](crate::knot::setup::layer) that no instance needs.

use std::collections::BTreeSet;
use std::io;

use common::lithos_config::layers::{LAYERS_DIR, subdirectories};

use super::NodeContainerSupervisor;
use crate::knot::setup::layer;
use crate::tree::lifecycle::{DaemonConfigLookupResult, SandboxConfigReadResults, look_up_entry};

impl NodeContainerSupervisor {
    /// Removes the unneeded layers of all entries. An entry whose configuration is unreadable keeps its layers.
    pub(super) fn remove_all_unused_layers(&mut self, readings: &SandboxConfigReadResults) {
        let look_up = |key: &str| look_up_entry(readings, key);
        self.removed_entries
            .retain(|key| matches!(look_up(key), DaemonConfigLookupResult::Unreadable));
        let keys = layer::entries(&self.master_file.master.scratch_dir);
        for key in keys.unwrap_or_else(|e| self.report_layer_error(&e)) {
            match look_up(&key) {
                DaemonConfigLookupResult::Unreadable => continue,
                DaemonConfigLookupResult::Removed => _ = self.removed_entries.insert(key.clone()),
                DaemonConfigLookupResult::Configured(_) => {}
            }
            self.remove_unused_layers(&key);
        }
    }

    pub(super) fn remove_unused_layers(&mut self, key: &str) {
        let needed = match self.removed_entries.contains(key) {
            true => Some(BTreeSet::new()),
            false => self.lifecycle.needed_layers(key),
        };
        let Some(needed) = needed else {
            return;
        };
        let dir = self.master_file.master.scratch_dir.join(LAYERS_DIR).join(key);
        let mut layers = subdirectories(&dir).unwrap_or_else(|e| self.report_layer_error(&e));
        layers.retain(|layer| !needed.iter().any(|name| layer.ends_with(name)));
        if !layers.is_empty() {
            self.containers.remove_layers(&layers, &self.journal);
        }
    }

    fn report_layer_error<T>(&self, error: &io::Error) -> Vec<T> {
        self.journal.warn(&format!(
            "cannot list {LAYERS_DIR} in scratch-dir: {error}; the files of replaced instances remain there"
        ));
        Vec::new()
    }
}
