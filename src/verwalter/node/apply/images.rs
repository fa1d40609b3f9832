//! Delays the update of each role (application) whose container image is still being transferred to this
//! node. Until the image is complete, the role's configuration files are rendered from its previous template
//! variables.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use verwalter_model::application::variables::APPLICATION_TEMPLATE;
use verwalter_model::schedule::roles;

use super::RoleTemplateVariables;
use super::records::AppliedRoleStore;

/// The deployed container images that this node has not fully received, and the roles (applications) that
/// wait for them.
#[derive(Debug, Default)]
pub struct ImagesAwaitedByRoles {
    /// The received fraction (0 to 1) of each incomplete image, by image name.
    incomplete: BTreeMap<String, f64>,
    /// The name of the image that each waiting role (application) needs, by role name.
    waiting: BTreeMap<String, String>,
}

impl ImagesAwaitedByRoles {
    /// Replaces the list of images that this node has not fully received. Returns `true` if the set of image
    /// names has changed.
    pub fn set(&mut self, incomplete: BTreeMap<String, f64>) -> bool {
        let is_new = !self.incomplete.keys().eq(incomplete.keys());
        self.incomplete = incomplete;
        is_new
    }

    /// Returns the template variables with which the configuration of each role (application) can be rendered
    /// now. A role that waits for an image keeps its previous variables. If such a role is new on this node,
    /// it is omitted.
    pub fn renderable_roles(
        &mut self,
        scheduled: &BTreeMap<String, RoleTemplateVariables>,
        records: &AppliedRoleStore,
    ) -> BTreeMap<String, RoleTemplateVariables> {
        self.waiting.clear();
        let mut renderable = BTreeMap::new();
        for (role, variables) in scheduled {
            let mut names = BTreeSet::new();
            variables
                .values()
                .for_each(|value| collect_strings(value, &mut names));
            let missing = self
                .incomplete
                .keys()
                .find(|image| names.contains(image.as_str()));
            let Some(image) = missing else {
                renderable.insert(role.clone(), variables.clone());
                continue;
            };
            self.waiting.insert(role.clone(), image.clone());
            if let Ok(mut previous) = records.variables(role) {
                super::once::remove_departed(&mut previous, variables);
                follow_data(&mut previous, variables);
                renderable.insert(role.clone(), previous);
            }
        }
        renderable
    }

    /// Returns a description of the image that `role` (an application) is waiting for, including its transfer
    /// progress. Returns `None` if the role is not waiting for an image.
    pub fn awaited_by(&self, role: &str) -> Option<String> {
        let image = self.waiting.get(role)?;
        let fraction = self.incomplete.get(image).copied().unwrap_or_default();
        Some(format!("{image}, {} % received", (fraction * 100.0) as u64))
    }

    /// Returns the roles (applications) whose image has not been fully transferred to this node.
    pub fn waiting_roles(&self) -> impl Iterator<Item = &str> {
        self.waiting.keys().map(String::as_str)
    }
}

fn collect_strings<'a>(value: &'a Value, strings: &mut BTreeSet<&'a str>) {
    match value {
        Value::String(text) => drop(strings.insert(text)),
        Value::Array(values) => values.iter().for_each(|value| collect_strings(value, strings)),
        Value::Object(values) => values.values().for_each(|value| collect_strings(value, strings)),
        _ => {}
    }
}

/// The previous processes of an application must not run with data that has since been replaced or moved.
fn follow_data(previous: &mut RoleTemplateVariables, scheduled: &RoleTemplateVariables) {
    if roles::template(scheduled) != Some(APPLICATION_TEMPLATE) {
        return;
    }
    let data = scheduled.get("data").cloned().unwrap_or_default();
    let old = previous.remove("data").unwrap_or_default();
    previous.extend((!data.is_null()).then(|| ("data".into(), data.clone())));
    if !old.is_null() && old["active"]["generation"] != data["active"]["generation"] {
        previous.remove("entries");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn role_keeps_previous_variables_until_image_is_complete() {
        let t = TestTempDir::new();
        let records = AppliedRoleStore::open(&t.0).unwrap();
        let role = |image: &str| {
            json!({ "daemons": { "web": { "image": image } } })
                .as_object()
                .cloned()
                .unwrap()
        };
        records.save("shop", &role("shop.1")).unwrap();
        let scheduled = BTreeMap::from([
            ("blog".to_string(), role("shop.2")),
            ("news".to_string(), role("news.1")),
            ("shop".to_string(), role("shop.2")),
        ]);
        let mut images = ImagesAwaitedByRoles::default();
        assert_eq!(images.renderable_roles(&scheduled, &records), scheduled);
        assert!(images.set(BTreeMap::from([("shop.2".to_string(), 0.6)])) && images.waiting.is_empty());
        let renderable = images.renderable_roles(&scheduled, &records);
        assert_eq!(renderable.keys().collect::<Vec<_>>(), ["news", "shop"]);
        assert_eq!(renderable["shop"], role("shop.1"));
        assert_eq!(images.awaited_by("shop").unwrap(), "shop.2, 60 % received");
        assert_eq!(
            (images.awaited_by("news"), images.waiting.is_empty()),
            (None, false)
        );
        assert!(!images.set(BTreeMap::from([("shop.2".to_string(), 0.9)])));
        assert!(images.set(BTreeMap::new()));
        assert_eq!(images.renderable_roles(&scheduled, &records), scheduled);
    }
}
