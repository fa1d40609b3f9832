//! Holds back roles whose image is still being transferred. Such a role is rendered from its previous
//! variables until the image is complete.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::records::Memory;
use super::Variables;

/// The deployed images that this node has not fully received, and the roles that wait for them.
#[derive(Debug, Default)]
pub struct Images {
    /// The received fraction (0 to 1) of each incomplete image, by name.
    incomplete: BTreeMap<String, f64>,
    /// The name of the image that each waiting role needs, by role.
    waits: BTreeMap<String, String>,
}

impl Images {
    /// Replaces the incomplete images. Returns `true` if the set of image names has changed.
    pub fn set(&mut self, incomplete: BTreeMap<String, f64>) -> bool {
        let is_new = !self.incomplete.keys().eq(incomplete.keys());
        self.incomplete = incomplete;
        is_new
    }

    /// Returns the variables with which each role can be rendered now. A role that is new on this node and
    /// waits for an image is omitted.
    pub fn possible(
        &mut self,
        asked: &BTreeMap<String, Variables>,
        memory: &Memory,
    ) -> BTreeMap<String, Variables> {
        self.waits.clear();
        let mut possible = BTreeMap::new();
        for (role, variables) in asked {
            let mut names = BTreeSet::new();
            variables.values().for_each(|value| texts(value, &mut names));
            let missing = self
                .incomplete
                .keys()
                .find(|image| names.contains(image.as_str()));
            let Some(image) = missing else {
                possible.insert(role.clone(), variables.clone());
                continue;
            };
            self.waits.insert(role.clone(), image.clone());
            if let Ok(mut former) = memory.variables(role) {
                super::once::remove_departed(&mut former, variables);
                possible.insert(role.clone(), former);
            }
        }
        possible
    }

    /// Describes the image that `role` is waiting for, including the transfer progress.
    pub fn awaited_by(&self, role: &str) -> Option<String> {
        let image = self.waits.get(role)?;
        let part = self.incomplete.get(image).copied().unwrap_or_default();
        Some(format!("{image}, {} % received", (part * 100.0) as u64))
    }

    /// Returns the roles that wait for an image.
    pub fn waiting_roles(&self) -> impl Iterator<Item = &str> {
        self.waits.keys().map(String::as_str)
    }
}

fn texts<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
    match value {
        Value::String(text) => drop(found.insert(text)),
        Value::Array(values) => values.iter().for_each(|value| texts(value, found)),
        Value::Object(values) => values.values().for_each(|value| texts(value, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use serde_json::json;

    #[test]
    fn a_role_keeps_its_variables_until_the_image_is_there() {
        let t = Temp::new();
        let memory = Memory::open(&t.0).unwrap();
        let role = |image: &str| {
            json!({ "daemons": { "web": { "image": image } } })
                .as_object()
                .cloned()
                .unwrap()
        };
        memory.keep("shop", &role("shop.1")).unwrap();
        let asked = BTreeMap::from([
            ("blog".to_string(), role("shop.2")),
            ("news".to_string(), role("news.1")),
            ("shop".to_string(), role("shop.2")),
        ]);
        let mut images = Images::default();
        assert_eq!(images.possible(&asked, &memory), asked);
        assert!(images.set(BTreeMap::from([("shop.2".to_string(), 0.6)])) && images.waits.is_empty());
        let possible = images.possible(&asked, &memory);
        assert_eq!(possible.keys().collect::<Vec<_>>(), ["news", "shop"]);
        assert_eq!(possible["shop"], role("shop.1"));
        assert_eq!(images.awaited_by("shop").unwrap(), "shop.2, 60 % received");
        assert_eq!(
            (images.awaited_by("news"), images.waits.is_empty()),
            (None, false)
        );
        assert!(!images.set(BTreeMap::from([("shop.2".to_string(), 0.9)])));
        assert!(images.set(BTreeMap::new()));
        assert_eq!(images.possible(&asked, &memory), asked);
    }
}
