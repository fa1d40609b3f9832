//! Finds the host names that would lead a client to another service than under Docker Compose.
//!
//! Compose limits an alias to its network, and the alias of a link to one client. vagga gives a service's aliases to
//! every client that reaches the service, and production gives each name to one service.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::are_separated;

use super::differences::RefusedSetting;
use super::network::network_key;
use super::spec::SpecReader;
use crate::load::tree::ComposeYamlNode;

impl SpecReader<'_> {
    /// Reports the ambiguous names that this service resolves as a client.
    pub fn check_shared_names(&mut self) {
        let client = self.service;
        let running = self
            .services
            .iter()
            .filter(|other| client.activates(other) && !other.networks.is_empty());
        let reachable = running
            .clone()
            .filter(|other| !are_separated(&client.networks, &other.networks));
        let reachable = BTreeSet::from_iter(reachable.map(|other| other.name.as_str()));
        // The services that have each name, and whether Compose resolves the name to them for this client.
        let mut owners = BTreeMap::<&str, BTreeMap<&str, bool>>::new();
        // The client's networks and links through which each alias exists. Docker uses only one of them.
        let mut alias_sources = BTreeMap::<&str, BTreeSet<&str>>::new();
        let mut add = |name, owner, is_visible: bool| {
            *owners.entry(name).or_default().entry(owner).or_default() |=
                is_visible && reachable.contains(owner);
        };
        for other in running.filter(|_| !client.networks.is_empty()) {
            let item = &other.definition;
            let own_names = ["hostname", "container_name"].map(|key| item.get_text(key));
            for name in own_names.into_iter().flatten().chain([other.name.as_str()]) {
                add(name, other.name.as_str(), true);
            }
            for (key, network) in item.get_entries("networks") {
                let is_shared = client.networks.contains(&network_key(self.source.document, key));
                for alias in network
                    .get_list("aliases")
                    .into_iter()
                    .filter_map(ComposeYamlNode::text)
                {
                    add(alias, other.name.as_str(), is_shared);
                    alias_sources
                        .entry(alias)
                        .or_default()
                        .extend(is_shared.then_some(key.as_str()));
                }
            }
            let links = item.get_list("links").into_iter();
            for (target, alias) in links.filter_map(|link| link.text()?.split_once(':')) {
                let is_own = other.name == client.name;
                add(alias, target, is_own);
                alias_sources
                    .entry(alias)
                    .or_default()
                    .extend(is_own.then_some(target));
            }
        }
        for (name, services) in owners {
            let wrong = Vec::from_iter(
                services
                    .iter()
                    .filter(|(_, is_visible)| !**is_visible)
                    .map(|(owner, _)| *owner),
            );
            let is_split = services.len() > 1 && alias_sources.get(name).is_some_and(|keys| keys.len() > 1);
            // Docker spreads the clients over all services that have an alias, whereas production picks one.
            let is_spread = services.len() > 1 && alias_sources.contains_key(name);
            if name.is_empty() || wrong.is_empty() && !is_split && !is_spread || wrong.len() == services.len()
            {
                continue;
            }
            let setting = RefusedSetting {
                key: "aliases".into(),
                value: Some(name.into()),
                location: client.location.to_string(),
                consequence: "several services have this host name, so a client could reach the wrong one",
                fix: "Give each service its own alias, or use the names of the services.",
                is_harmful: true,
            };
            if is_split || wrong.iter().any(|owner| reachable.contains(owner)) {
                self.differences.refuse(setting);
            } else if services.get(name) != Some(&true) {
                // In production, a service's own name takes precedence over an alias.
                self.differences.refused_in_production.push(setting);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::model::key_table_tests::entries;

    #[test]
    fn a_name_stops_where_it_could_lead_to_the_wrong_service() {
        for (live, test, client, expected) in [
            (
                "networks: {a: {aliases: [db]}, b: }",
                "networks: {b: {aliases: [db]}}",
                "networks: [b]",
                ["aliases=db", "aliases=db!"],
            ),
            (
                "networks: {a: {aliases: [db]}}",
                "networks: {b: {aliases: [db]}}",
                "networks: [b]",
                ["", "aliases=db!"],
            ),
            (
                "networks: {a: {aliases: [db]}}",
                "networks: {b: {aliases: [db]}}",
                "networks: [a, b]",
                ["aliases=db", "aliases=db!"],
            ),
            (
                "networks: {a: {aliases: [test]}}",
                "networks: [b]",
                "networks: [b]",
                ["", ""],
            ),
            (
                "networks: {b: {aliases: [db]}}",
                "networks: {b: {aliases: [db]}}",
                "networks: [b]",
                ["", "aliases=db!"],
            ),
            (
                "links: ['live:db']",
                "user: a",
                "links: ['test:db']",
                ["aliases=db", "aliases=db!"],
            ),
            (
                "user: a",
                "user: a",
                "links: ['live:db', 'test:db']",
                ["aliases=db", "aliases=db!"],
            ),
            ("links: ['test:db']", "user: a", "links: ['test:db']", ["", ""]),
            (
                "links: ['live:db'], profiles: [other]",
                "user: a",
                "links: ['test:db']",
                ["", ""],
            ),
        ] {
            let text = format!(
                "networks: {{a: , b: }}\nservices: {{live: {{image: a, {live}}}, test: {{image: a, {test}}}, client: {{image: a, {client}}}}}"
            );
            assert_eq!(entries(&text, "client"), expected, "{text}");
        }
    }
}
