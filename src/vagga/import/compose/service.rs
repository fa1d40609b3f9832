//! Translates one Compose service into a vagga container and a service of the `!Supervise` group.

use std::collections::BTreeSet;

use super::containers::Containers;
use super::healthcheck::{self, duration};
use super::item::{Item, Value};
use super::volumes;
use super::{environment, files, keys, ports};
use crate::sys::path::Root;
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::{words, Note};

/// A Compose service after translation to vagga configuration.
#[derive(Debug)]
pub struct Service {
    pub name: String,
    /// Compose profiles that enable the service. If empty, the service always runs.
    pub profiles: Vec<String>,
    /// Warnings about Compose settings that have no vagga equivalent.
    pub notes: Vec<Note>,
    /// The service's `stop_grace_period`, in seconds.
    pub grace: Option<u64>,
    /// Whether the service is omitted because it cannot be translated.
    pub left_out: bool,
    keys: Vec<Entry>,
}

impl Service {
    /// Removes the services named in `skipped` from this service's `after` dependencies.
    pub fn forget(&mut self, gone: &[String]) {
        for entry in self.keys.iter_mut().filter(|entry| entry.key == "after") {
            if let Yaml::List(names) = &mut entry.value {
                names.retain(|name| !matches!(name, Yaml::Text(name) if gone.contains(name)));
            }
        }
        self.keys
            .retain(|entry| entry.key != "after" || entry.value != Yaml::List(Vec::new()));
    }

    /// Returns the service as an entry for the `children` of a `!Supervise` command.
    pub fn entry(&self) -> Entry {
        let mut entry = Entry::new(&self.name, Yaml::tagged("Command", Yaml::Map(self.keys.clone())));
        entry.comments = self.notes.iter().map(Note::line).collect();
        entry
    }
}

/// State shared by the translation of all services in a Compose file.
pub struct Scope<'a> {
    /// The project's root directory.
    pub project: &'a Root,
    /// The complete Compose file.
    pub whole: &'a Item,
    /// Profiles enabled by `COMPOSE_PROFILES` in `.env`.
    pub active: Vec<String>,
    /// Variables from the `.env` file.
    pub variables: &'a dyn Variables,
    /// Names of one-shot services, whose successful exit another service waits for.
    pub completed: BTreeSet<String>,
    /// Host ports that are already assigned to a service.
    pub taken: BTreeSet<u16>,
    /// The containers generated so far.
    pub containers: Containers<'a>,
}

/// Returns the services that another service depends on with the condition `service_completed_successfully`.
pub fn completed(services: &Item) -> BTreeSet<String> {
    let conditions = services
        .entries()
        .iter()
        .filter_map(|(_, item)| item.get("depends_on"));
    let names = conditions
        .flat_map(Item::entries)
        .filter(|(_, how)| how.text_of("condition") == Some("service_completed_successfully"));
    names.map(|(name, _)| name.clone()).collect()
}

impl Scope<'_> {
    /// Translates one service. `number` determines its IP address.
    pub fn service(&mut self, name: &str, item: &Item, number: usize) -> Service {
        let mut notes = Vec::new();
        let keys = self.keys(name, item, number, &mut notes);
        let grace = item.text_of("stop_grace_period").and_then(duration);
        Service {
            name: name.into(),
            profiles: self.profiles(item),
            notes,
            grace: grace.map(|time| time.as_secs().max(1)),
            left_out: keys.is_none(),
            keys: keys.unwrap_or_default(),
        }
    }

    /// Returns the profiles that enable a service, or an empty list if the service always runs or one of its
    /// profiles is active.
    fn profiles(&self, item: &Item) -> Vec<String> {
        let all = texts(item.get("profiles"));
        let is_active =
            |name: &String| name.is_empty() || self.active.iter().any(|one| one == name || one == "*");
        match all.iter().any(is_active) {
            true => Vec::new(),
            false => all,
        }
    }

    /// Builds the keys of the service's `!Command`. Returns `None` if the service cannot be translated.
    fn keys(&mut self, name: &str, item: &Item, number: usize, notes: &mut Vec<Note>) -> Option<Vec<Entry>> {
        if let Some(socket) = item.get("volumes").and_then(volumes::socket_of_engine) {
            let text = "the service needs the Docker daemon's socket, which vagga does not provide";
            notes.push(Note::new(&socket.at, text));
            return None;
        }
        let (file, environ) = environment::translate(self.project, self.variables, item, notes);
        let files = files::translate(self.whole, self.variables, item, notes);
        let container = self.containers.add(name, item, (file, files.steps), notes)?;
        let mut own = vec![
            Entry::new("container", Yaml::text(&container)),
            Entry::new("run", Yaml::tagged("Image", start(item, notes))),
        ];
        // Set even for `read_only` services, because the volumes that an image declares are always writable.
        own.push(Entry::new("write-mode", Yaml::text("transient-hard-link-copy")));
        own.extend(
            item.text_of("working_dir")
                .map(|dir| Entry::new("work-dir", Yaml::text(dir))),
        );
        own.extend(self.network(name, item, number, notes));
        let pairs = environ
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        let pairs: Vec<_> = pairs.collect();
        if !pairs.is_empty() {
            own.push(Entry::new("environ", Yaml::pairs(pairs)));
        }
        let mounted = self.volumes(name, item, &container, files.volumes, notes);
        if !mounted.is_empty() {
            own.push(Entry::new("volumes", Yaml::Map(mounted)));
        }
        own.extend(self.order(name, item, notes));
        keys::others(item, notes);
        Some(own)
    }

    /// Builds the keys for start order, readiness and restart policy: `after`, `job`, `ready` and `restart`.
    fn order(&self, name: &str, item: &Item, notes: &mut Vec<Note>) -> Vec<Entry> {
        let mut own = Vec::new();
        let after = self.after(name, item, notes);
        if !after.is_empty() {
            own.push(Entry::new("after", Yaml::texts(after)));
        }
        let check = item.get("healthcheck");
        if self.completed.contains(name) {
            own.push(Entry::new("job", Yaml::text("true")));
        } else if let Some(ready) = check.and_then(|check| healthcheck::translate(check, notes)) {
            own.push(Entry::new("ready", ready));
        }
        let restart = self.restart(name, item);
        own.extend(restart.map(|word| Entry::new("restart", Yaml::text(word))));
        own
    }

    /// Returns the `depends_on` services that run in the same group and must be ready before the service
    /// `name` starts.
    fn after(&self, name: &str, item: &Item, notes: &mut Vec<Note>) -> Vec<String> {
        let Some(on) = item.get("depends_on") else {
            return Vec::new();
        };
        let all: Vec<String> = match on.entries() {
            [] => texts(Some(on)),
            entries => entries.iter().map(|(name, _)| name.clone()).collect(),
        };
        let profiles = self.profiles(item);
        let runs_along = |other: &String| {
            let other = self.whole.get("services").and_then(|all| all.get(other));
            other.is_some_and(|other| {
                let theirs = self.profiles(other);
                theirs.is_empty() || theirs.iter().any(|profile| profiles.contains(profile))
            })
        };
        let (after, missing): (Vec<String>, Vec<String>) = all.into_iter().partition(runs_along);
        for other in missing {
            let text = match self.whole.get("services").and_then(|all| all.get(&other)) {
                Some(_) => format!(
                    "depends_on: {other} does not run in the same group as {name}, so the \
                     dependency was dropped; check their `profiles`"
                ),
                None => format!("depends_on: service {other} is not defined, so the dependency was dropped"),
            };
            notes.push(Note::new(&on.at, text));
        }
        after
    }

    fn restart(&self, name: &str, item: &Item) -> Option<&'static str> {
        let policy = item.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
        let word = item
            .text_of("restart")
            .or_else(|| policy.map(|p| p.text_of("condition").unwrap_or("any")))?;
        match word.split(':').next().unwrap_or_default() {
            // A job that is always restarted would never complete.
            "always" | "unless-stopped" | "any" if self.completed.contains(name) => Some("on-failure"),
            "always" | "unless-stopped" | "any" => Some("always"),
            "on-failure" => Some("on-failure"),
            _ => None,
        }
    }

    /// Builds the `network` key. Each service gets its own network namespace, so services can reach each
    /// other by name and listen on the same ports.
    fn network(&mut self, name: &str, item: &Item, number: usize, notes: &mut Vec<Note>) -> Option<Entry> {
        let mode = item.get("network_mode");
        match mode.and_then(Item::text) {
            Some("host") => {
                let others = self.whole.get("services").map_or(0, |all| all.entries().len()) > 1;
                if let Some(mode) = mode.filter(|_| others) {
                    let text = "network_mode: from the host network, reach the other services at 127.0.0.1 \
                         through their `ports`";
                    notes.push(Note::new(&mode.at, text));
                }
                return None;
            }
            Some("bridge" | "default") | None => {}
            Some(other) => {
                let at = mode.map_or(&item.at, |mode| &mode.at);
                notes.push(Note::new(at, format!("network_mode: {other} is not supported")));
            }
        }
        let mut keys = vec![Entry::new("ip", Yaml::text(format!("172.23.0.{}", number + 2)))];
        // Only the first alias is kept, so the aliases that other services use come first.
        let mut names = self.links_to(name);
        let networks = item.get("networks").map(Item::entries).unwrap_or_default();
        names.extend(
            networks
                .iter()
                .flat_map(|(_, network)| texts(network.get("aliases"))),
        );
        names.extend(texts(item.get("container_name")));
        names.extend(texts(item.get("hostname")));
        names.retain(|other| other != name);
        let mut known = BTreeSet::new();
        names.retain(|name| known.insert(name.clone()));
        if let Some((first, more)) = names.split_first() {
            keys.push(Entry::new("hostname", Yaml::text(first)));
            if !more.is_empty() {
                let text = format!(
                    "this service is reachable only as {name} and {first}, not as {}",
                    more.join(", ")
                );
                notes.push(Note::new(&item.at, text));
            }
        }
        if let Some(list) = item.get("ports") {
            let ports = ports::translate(list, &mut self.taken, notes);
            if !ports.is_empty() {
                let pairs = ports
                    .into_iter()
                    .map(|(outside, own)| (outside.to_string(), own.to_string()));
                keys.push(Entry::new("ports", Yaml::pairs(pairs)));
            }
        }
        Some(Entry::new("network", Yaml::Map(keys)))
    }

    /// Returns the aliases that the `links` of other services assign to the service `name`.
    fn links_to(&self, name: &str) -> Vec<String> {
        let services = self.whole.get("services").map(Item::entries).unwrap_or_default();
        let links = services.iter().flat_map(|(_, item)| texts(item.get("links")));
        let alias = links.filter_map(|link| {
            let (service, alias) = link.split_once(':')?;
            (service == name).then(|| alias.to_string())
        });
        alias.collect()
    }

    /// Builds the service's volumes from `volumes`, `develop.watch`, `files` (secrets and configs), `tmpfs`
    /// and `shm_size`.
    fn volumes(
        &self,
        name: &str,
        item: &Item,
        container: &str,
        files: Vec<Entry>,
        notes: &mut Vec<Note>,
    ) -> Vec<Entry> {
        let mut all = match item.get("volumes") {
            Some(list) => volumes::translate(list, name, self.whole.get("volumes"), notes),
            None => Vec::new(),
        };
        let watched = item.get("develop").map(|d| volumes::watched(d, container));
        for watched in watched.unwrap_or_default() {
            if all.iter().all(|entry| entry.key != watched.key) {
                all.push(watched);
            }
        }
        all.extend(files);
        for path in texts(item.get("tmpfs")) {
            let path = path.split(':').next().unwrap_or_default().to_string();
            all.push(Entry::new(path, Yaml::tagged("Tmpfs", Yaml::Map(Vec::new()))));
        }
        if let Some(size) = item.text_of("shm_size").and_then(bytes) {
            let size = Yaml::pairs([("size".to_string(), size)]);
            all.push(Entry::new("/dev/shm", Yaml::tagged("Tmpfs", size)));
        }
        all
    }
}

/// Converts a Compose size such as `64m`, `1gb` or a plain number to vagga's size syntax.
fn bytes(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.strip_suffix('b').unwrap_or(&text);
    let unit = match text.chars().last()? {
        'k' => "ki",
        'm' => "Mi",
        'g' => "Gi",
        c if c.is_ascii_digit() => "",
        _ => return None,
    };
    let digits = text.trim_end_matches(['k', 'm', 'g']);
    digits.parse::<u64>().ok().map(|number| format!("{number}{unit}"))
}

fn texts(item: Option<&Item>) -> Vec<String> {
    let all = item.map(Item::list).unwrap_or_default();
    all.into_iter()
        .filter_map(|item| item.text().map(str::to_string))
        .collect()
}

/// Builds the value of `run: !Image` from the service's `entrypoint`, `command` and `user`, where set.
fn start(item: &Item, notes: &mut Vec<Note>) -> Yaml {
    let mut keys = Vec::new();
    for key in ["entrypoint", "command"] {
        let Some(given) = item.get(key).filter(|given| given.value != Value::Null) else {
            continue;
        };
        let all = match given.text() {
            Some(text) => words::split(text),
            None => Ok(texts(Some(given))),
        };
        match all {
            Ok(all) => keys.push(Entry::new(key, Yaml::texts(all))),
            Err(why) => notes.push(Note::new(&given.at, format!("{key}: {why}"))),
        }
    }
    keys.extend(
        item.text_of("user")
            .map(|user| Entry::new("user", Yaml::text(user))),
    );
    Yaml::Map(keys)
}
