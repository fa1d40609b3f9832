//! Reads the sandbox files, processes files and container files, validates them, and builds the input for the
//! lifecycle state machine.
//!
//! Each error invalidates the smallest possible part of the configuration and produces one log message.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};

use super::addresses;
use super::describe::describe;
use super::places::Places;
use crate::lithos::config::sandbox::output_log_name;
use crate::lithos::config::{
    self, sandboxes, Container, Master, ProcessEntry, ProcessKind, Processes, Sandbox,
};
use crate::lithos::image::trust::Look;
use crate::lithos::instance::origin::Origin;
use crate::lithos::instance::{self, InstanceName};
use crate::lithos::log::rotation::{Rule, Rules};
use crate::lithos::once::OnceFiles;
use crate::lithos::policy::OutputLogs;
use crate::lithos::tree::lifecycle::{split_name, Entries, Entry, Instance, Reading, Readings};
use crate::lithos::{history, image, policy};
use crate::sys::calendar::Date;
use crate::sys::fs::Identity;

/// The error text for files whose read never completes. It follows the file's name in a message.
pub const NO_END: &str =
    "cannot be read: its file system is not responding, or the process that reads it crashed";

/// The result of loading all sandboxes, processes files and container files of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Configuration {
    /// The per-sandbox and per-entry results, which are the input for the lifecycle state machine.
    pub readings: Readings,
    /// Error messages for the log.
    pub problems: Vec<String>,
    /// Log messages about settings that are accepted but may be unintended.
    pub remarks: Vec<String>,
    /// The name and new deployment history line of each sandbox whose processes file could be read.
    pub history: Vec<(String, String)>,
    /// The number of sandbox files.
    pub sandboxes: usize,
    /// The fingerprints of the container file and the sandbox file of each valid entry, keyed by
    /// `SANDBOX/PROCESS`.
    #[serde(skip)]
    origins: BTreeMap<String, (u64, u64)>,
    /// The log files of each sandbox with their rotation rules.
    pub rotated: Rules,
}

impl Configuration {
    /// Creates the result for a configuration that could not be read at all.
    pub fn broken(why: String) -> Configuration {
        Configuration {
            readings: Reading::Broken(why.clone()),
            problems: vec![why],
            remarks: Vec::new(),
            history: Vec::new(),
            sandboxes: 0,
            origins: BTreeMap::new(),
            rotated: Rules::new(),
        }
    }

    /// Returns the fingerprints of the files from which the container `name` (`SANDBOX/PROCESS.N`) would
    /// start now. Returns `None` if its entry could not be read.
    pub fn origin(&self, name: &str, master: u64) -> Option<Origin> {
        let (container, sandbox) = *self.origins.get(split_name(name)?.0)?;
        Some(Origin {
            container,
            sandbox,
            master,
            image: None,
        })
    }
}

/// Paths that override the processes files of some sandboxes, keyed by sandbox name.
pub type Alternates = BTreeMap<String, PathBuf>;

/// Reads all sandboxes of a master file. In case of a conflict, `active_entries` keep their IP addresses.
pub fn read(
    master: &Master,
    master_path: &Path,
    in_force: &BTreeMap<&str, &Entry>,
    alternates: &Alternates,
) -> Configuration {
    read_watched(
        master,
        master_path,
        in_force,
        alternates,
        &BTreeSet::new(),
        &mut |_| {},
    )
}

/// Reads the configuration like `read`, but skips `hung_sandboxes`. Calls `on_progress` with a sandbox's name
/// before reading the sandbox and before reading each of its entries.
pub fn read_watched(
    master: &Master,
    master_path: &Path,
    in_force: &BTreeMap<&str, &Entry>,
    alternates: &Alternates,
    stuck: &BTreeSet<String>,
    begins: &mut dyn FnMut(&str),
) -> Configuration {
    let mut reader = Reader {
        master,
        master_path,
        alternates,
        stuck,
        begins,
        containers: BTreeMap::new(),
        origins: BTreeMap::new(),
        problems: Vec::new(),
        remarks: Vec::new(),
        history: Vec::new(),
        rotated: BTreeMap::new(),
        logs: OutputLogs::default(),
        places: Places::default(),
    };
    let dir = master.sandboxes_dir(master_path);
    let mut count = 0;
    let mut readings = match sandboxes::list(&dir) {
        Err(e) => Reading::Broken(reader.problem(format!(
            "cannot list the sandboxes directory {}: {e}",
            dir.display()
        ))),
        Ok(files) => {
            count = files.len();
            let read =
                |file: &sandboxes::SandboxFile| (file.name.clone(), reader.sandbox(&file.name, &file.path));
            Reading::Good(files.iter().map(read).collect())
        }
    };
    reader.places.tell(&mut readings);
    reader.problems.extend(addresses::settle(&mut readings, in_force));
    Configuration {
        readings,
        problems: reader.problems,
        remarks: reader.remarks,
        history: reader.history,
        sandboxes: count,
        origins: reader.origins,
        rotated: reader.rotated,
    }
}

/// A parsed container file, its fingerprint, and the identity of the image that contains it.
type Found = (Container, u64, Option<Identity>);

/// The cache key for a container file: the image path, the file's path in the image, and the sandbox's
/// `image-keys` and `image-files` settings.
type Place = (PathBuf, String, Vec<PathBuf>, bool);

struct Reader<'a> {
    master: &'a Master,
    master_path: &'a Path,
    alternates: &'a Alternates,
    stuck: &'a BTreeSet<String>,
    begins: &'a mut dyn FnMut(&str),
    /// A cache of the container files read so far.
    containers: BTreeMap<Place, Result<Found, String>>,
    origins: BTreeMap<String, (u64, u64)>,
    problems: Vec<String>,
    remarks: Vec<String>,
    history: Vec<(String, String)>,
    rotated: Rules,
    logs: OutputLogs,
    places: Places,
}

impl Reader<'_> {
    fn problem(&mut self, text: String) -> String {
        self.problems.push(text.clone());
        text
    }

    fn sandbox(&mut self, name: &str, path: &Path) -> Reading<Entries> {
        if self.stuck.contains(name) {
            return Reading::Broken(self.problem(format!(
                "sandbox {name}: a configuration file {NO_END}; check the file systems that hold \
                 its sandbox file, processes file and images, then reload"
            )));
        }
        (self.begins)(name);
        let (sandbox, mark): (Sandbox, u64) = match config::read_marked(path) {
            Err(problems) => return Reading::Broken(self.problem(format!("sandbox {name}: {problems}"))),
            Ok(read) => read,
        };
        let file = match self.alternates.get(name) {
            Some(file) => file.clone(),
            None => sandbox.processes_file(name, self.master, self.master_path),
        };
        let processes: Processes = match config::read(&file) {
            Err(problems) => return Reading::Broken(self.problem(format!("sandbox {name}: {problems}"))),
            Ok(processes) => processes,
        };
        let held = match OnceFiles::new(name, &file, &self.master.runtime_dir).held_entries() {
            Err(error) => return Reading::Broken(self.problem(format!("sandbox {name}: {error}"))),
            Ok(held) => held,
        };
        let daemons = processes
            .iter()
            .filter(|(_, entry)| entry.kind == ProcessKind::Daemon);
        let entries = daemons.map(|(process, entry)| {
            if held.contains(process) {
                self.remarks.push(format!(
                    "{name}/{process} is not started: it must run only once in the cluster, \
                     and waits for verwalter to confirm this node after the boot"
                ));
                return (process.clone(), Reading::Good(Entry::default()));
            }
            (
                process.clone(),
                self.entry(name, (&sandbox, mark), process, entry),
            )
        });
        let entries = entries.collect();
        self.note_rotation(name, &sandbox, &processes);
        self.remarks.extend(self.logs.take(name, &sandbox, &processes));
        self.history
            .push((name.to_string(), history::line(Date::now(), &processes)));
        Reading::Good(entries)
    }

    fn note_rotation(&mut self, name: &str, sandbox: &Sandbox, processes: &Processes) {
        let rule = match (sandbox.output_rotate_size, sandbox.output_rotate_age) {
            (None, None) => Rule::NONE,
            (size, age) => Rule {
                size,
                age: age.map(Duration::from_millis),
                keep: sandbox.output_rotate_keep,
            },
        };
        let log = |process: &String| {
            let log = output_log_name(sandbox.output_log, name, process);
            (self.master.stdio_log_dir.join(log), rule)
        };
        let own = (sandbox.log_file(name, self.master), Rule::NONE);
        let files = [own].into_iter().chain(processes.keys().map(log)).collect();
        self.rotated.insert(name.to_string(), files);
    }

    fn entry(
        &mut self,
        sandbox_name: &str,
        sandbox: (&Sandbox, u64),
        process: &str,
        entry: &ProcessEntry,
    ) -> Reading<Entry> {
        // An entry without instances does not need its image to exist.
        if entry.instances == 0 {
            return Reading::Good(Entry::default());
        }
        (self.begins)(sandbox_name);
        match self.instances(sandbox_name, sandbox, process, entry) {
            Ok(entry) => Reading::Good(entry),
            Err(why) => Reading::Broken(self.problem(format!("{sandbox_name}/{process}: {why}"))),
        }
    }

    fn instances(
        &mut self,
        sandbox_name: &str,
        (sandbox, of_sandbox): (&Sandbox, u64),
        process: &str,
        entry: &ProcessEntry,
    ) -> Result<Entry, String> {
        policy::require(policy::check_count(entry).into_iter().collect())?;
        policy::require(policy::check_image(sandbox, &instance::Instance::of(entry, 0)))?;
        let (container, of_container, image) = self.container(sandbox, entry)?;
        policy::require(policy::check_entry(sandbox, entry, &container))?;
        let one = |index: u32| -> Result<Instance, String> {
            let name = InstanceName::daemon(sandbox_name, process, index);
            let described = describe(sandbox, &container, entry, index, name)?;
            Ok(Instance { image, ..described })
        };
        let instances: Vec<Instance> = (0..entry.instances).map(one).collect::<Result<_, String>>()?;
        let rolling = entry.max_surge > 0 || entry.max_unavailable > 0;
        let surge = entry.max_surge.min(policy::MOST_INSTANCES);
        let origin = (of_container, of_sandbox);
        let key = format!("{sandbox_name}/{process}");
        self.places.note(&key, sandbox, &container);
        self.origins.insert(key, origin);
        Ok(Entry {
            spares: (entry.instances..entry.instances + surge)
                .map(one)
                .collect::<Result<_, String>>()?,
            max_unavailable: rolling.then_some(entry.max_unavailable as usize),
            instances,
        })
    }

    /// Reads the container file of `entry`. The result is cached for other entries that use the same file.
    fn container(&mut self, sandbox: &Sandbox, entry: &ProcessEntry) -> Result<Found, String> {
        let image = sandbox.image_dir.join(&entry.image);
        let wanted = (sandbox.image_keys.clone(), sandbox.image_files);
        let key = (image, entry.config.clone(), wanted.0, wanted.1);
        let read = || {
            let image = image::open(self.master, sandbox, &entry.image, Look::Signature)?;
            let (container, mark) = image::read_container_marked(&image.root, &entry.config)?;
            Ok((container, mark, image.identity))
        };
        self.containers.entry(key).or_insert_with(read).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    struct Host(crate::sys::fs::tests::Temp);

    impl Host {
        fn new() -> Host {
            let host = Host(crate::sys::fs::tests::Temp::new());
            for dir in ["sandboxes", "processes", "images/img.v1/config"] {
                fs::create_dir_all(host.0 .0.join(dir)).unwrap();
            }
            let images = host.0 .0.join("images");
            let sandbox = format!(
                "image-dir: {}\nallow-users: [0-100]\nallow-groups: [0-100]\nallow-tcp-ports: [17000-17010]\n\
                 uid-map: [{{inside: 0, outside: 10000, count: 100}}]\ngid-map: [{{inside: 0, outside: 10000, count: 100}}]\n",
                images.display()
            );
            host.write("sandboxes/app.yaml", &sandbox);
            host.write(
                "processes/app.yaml",
                "web: {image: img.v1, config: /config/web.yaml, instances: 2}\n",
            );
            host.write(
                "images/img.v1/config/web.yaml",
                "executable: /bin/x\nuser-id: 1\nrestart-timeout: 3\ntcp-ports: {17001: {fd: 5}}\n",
            );
            host
        }

        fn write(&self, path: &str, text: &str) {
            fs::write(self.0 .0.join(path), text).unwrap();
        }

        fn read(&self) -> Configuration {
            let path = self.0 .0.join("master.yaml");
            let master: Master = config::parse("m", b"").unwrap();
            super::read(&master, &path, &BTreeMap::new(), &Alternates::new())
        }

        fn web(&self) -> Option<Reading<Entry>> {
            match self.read().readings {
                Reading::Good(all) => match all.get("app") {
                    Some(Reading::Good(entries)) => entries.get("web").cloned(),
                    _ => None,
                },
                Reading::Broken(_) => None,
            }
        }
    }

    #[test]
    fn files_become_instances() {
        let host = Host::new();
        let Some(Reading::Good(entry)) = host.web() else {
            panic!("{:?}", host.read().problems)
        };
        assert_eq!(entry.instances.len(), 2);
        let web = &entry.instances[1];
        assert_eq!((web.name.as_str(), web.restart_timeout), ("app/web.1", 3000));
        assert_eq!(
            web.json,
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","kind":"Daemon"}"#
        );
        assert_eq!(
            (web.ports[0].uid, web.ports[0].gid, web.ports[0].fd),
            (10001, 10000, 5)
        );
        assert_eq!(host.read().sandboxes, 1);
    }

    #[test]
    fn an_output_log_of_two_sandboxes_is_a_remark() {
        let host = Host::new();
        host.write("sandboxes/shop.yaml", "output-log: process");
        host.write("sandboxes/shop.eu.yaml", "");
        host.write("processes/shop.yaml", "eu: {image: a, config: /c, instances: 0}");
        host.write(
            "processes/shop.eu.yaml",
            "web: {image: a, config: /c, instances: 0}",
        );
        let read = host.read();
        assert_eq!((read.problems.len(), read.remarks.len()), (0, 1));
        assert!(read.remarks[0].contains("shop.eu.log"), "{:?}", read.remarks);
    }

    #[test]
    fn errors_stay_where_they_are() {
        let host = Host::new();
        host.write("images/img.v1/config/web.yaml", "executable: [");
        assert!(matches!(host.web(), Some(Reading::Broken(_))));
        assert_eq!(host.read().problems.len(), 1);
        host.write(
            "images/img.v1/config/web.yaml",
            "executable: /bin/x\nuser-id: 1\ntcp-ports: {80: {fd: 3}}\n",
        );
        assert!(
            matches!(host.web(), Some(Reading::Broken(why)) if why.contains("80")),
            "a rule is broken"
        );
        host.write("processes/app.yaml", "web: [");
        let Reading::Good(all) = host.read().readings else {
            panic!()
        };
        assert!(matches!(all.get("app"), Some(Reading::Broken(_))));
        host.write("processes/app.yaml", "");
        let Reading::Good(all) = host.read().readings else {
            panic!()
        };
        assert_eq!(all.get("app"), Some(&Reading::Good(Entries::new())));
        fs::remove_dir_all(host.0 .0.join("sandboxes")).unwrap();
        assert!(matches!(host.read().readings, Reading::Broken(_)));
    }

    #[test]
    fn what_does_not_answer_is_named_before_and_left_out_then() {
        let host = Host::new();
        let path = host.0 .0.join("master.yaml");
        let master: Master = config::parse("m", b"").unwrap();
        let mut names = Vec::new();
        let (none, same) = (BTreeMap::new(), Alternates::new());
        let read = read_watched(&master, &path, &none, &same, &BTreeSet::new(), &mut |name| {
            names.push(name.to_string())
        });
        assert_eq!(names, ["app", "app"], "the sandbox and its entry");
        let text = serde_json::to_string(&read).unwrap();
        let again: Configuration = serde_json::from_str(&text).unwrap();
        assert_eq!((again.readings, again.history.len()), (read.readings, 1));
        let read = read_watched(
            &master,
            &path,
            &none,
            &same,
            &["app".to_string()].into(),
            &mut |_| panic!("it is read"),
        );
        let Reading::Good(all) = read.readings else {
            panic!()
        };
        assert!(matches!(all.get("app"), Some(Reading::Broken(why)) if why.contains(NO_END)));
    }

    #[test]
    fn none_of_an_entry_needs_no_image_and_spares_follow_the_rest() {
        let host = Host::new();
        host.write(
            "processes/app.yaml",
            "web: {image: gone, config: /c.yaml, instances: 0}\n",
        );
        assert_eq!(host.web(), Some(Reading::Good(Entry::default())));
        host.write(
            "processes/app.yaml",
            "web: {image: img.v1, config: /config/web.yaml, instances: 1, max-surge: 2}\n",
        );
        let Some(Reading::Good(entry)) = host.web() else {
            panic!()
        };
        assert_eq!((entry.spares.len(), entry.max_unavailable), (2, Some(0)));
        assert_eq!(entry.spares[1].name, "app/web.2");
    }
}
