//! Computes layer cache keys. A key is a digest of everything that a step's result depends on, including the
//! preceding steps.
//!
//! The version hash covers the configuration and the project's files. A key also covers the inputs that the
//! version hash omits for compatibility or that differ between hosts: user and group IDs, the architecture,
//! mirrors, every option of a step, and the specific build of any other container's image.

use std::fmt;

use blake2::{Blake2b512, Digest as _};
use rustc_serialize::hex::ToHex;

use crate::vagga::config::{Container, Settings, Step};
use crate::vagga::ids::IdMaps;
use crate::vagga::version::Digest;

/// Prefix hashed into layer keys. It must not change between releases, or every layer would be rebuilt. If a
/// step's output changes, raise its [`BuildStep::revision`](crate::vagga::build::step::BuildStep::revision)
/// instead.
const FORMAT: &str = "vagga layer 1, 0.9.0";

/// Number of hex digits in a layer key.
const LENGTH: usize = 32;

/// The cache key of a layer, which is also its directory name: 32 hex digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(String);

impl Key {
    /// Parses a directory name. Returns `None` if the name is not a layer key.
    pub fn parse(name: &str) -> Option<Key> {
        let digits = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (name.len() == LENGTH && name.bytes().all(digits)).then(|| Key(name.to_string()))
    }

    /// Returns the key's hex digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The inputs to layer keys that are the same for all steps of a build.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The ID mappings, which determine the owners of files on disk.
    pub ids: &'a IdMaps,
    /// The user's settings. Mirrors and signing keys are written into the files of base systems.
    pub settings: &'a Settings,
    /// The names of the images that steps refer to, each with a string that identifies its specific build.
    pub images: &'a [(String, String)],
}

/// The cache keys of all layers of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The key of the empty root, followed by the key after each step.
    pub steps: Vec<Key>,
    /// The key of the finished image.
    pub finished: Key,
}

impl Chain {
    /// Computes the keys of the container `name`. `boundaries` holds the version digest before the first step
    /// and after each step. If it covers only the first steps, so does the chain.
    pub fn new(context: Context, name: &str, container: &Container, boundaries: &[Digest]) -> Chain {
        let first = boundaries.first().cloned().unwrap_or_default();
        let mut steps = vec![root(context, &first)];
        let mut last = steps.first().cloned().unwrap_or_else(|| root(context, &first));
        for (step, after) in container.setup.iter().zip(boundaries.iter().skip(1)) {
            last = next(context, &last, step, step.revision(), after);
            steps.push(last.clone());
        }
        let finished = finished(&last, name, container);
        Chain { steps, finished }
    }

    /// Appends the key of one more step of `container`, once `after`, the version digest after that step, is
    /// known.
    pub fn extend(
        &mut self,
        context: Context,
        name: &str,
        container: &Container,
        step: &Step,
        after: &Digest,
    ) {
        if let Some(last) = self
            .steps
            .last()
            .map(|last| next(context, last, step, step.revision(), after))
        {
            self.finished = finished(&last, name, container);
            self.steps.push(last);
        }
    }
}

/// Hashes length-prefixed fields, so that different sequences of fields never produce the same input.
#[derive(Default)]
struct Hasher(Blake2b512);

impl Hasher {
    fn field(mut self, bytes: impl AsRef<[u8]>) -> Hasher {
        let bytes = bytes.as_ref();
        self.0.update((bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
        self
    }

    fn finish(self) -> Key {
        let mut hex = self.0.finalize().as_slice().to_hex();
        hex.truncate(LENGTH);
        Key(hex)
    }
}

fn root(context: Context, before: &Digest) -> Key {
    let Context { ids, settings, .. } = context;
    let keys = settings
        .alpine_keys
        .as_ref()
        .map(|p| p.to_string_lossy().into_owned());
    let texts = [
        &settings.debian_mirror,
        &settings.ubuntu_mirror,
        &settings.alpine_mirror,
        &settings.image_registry,
        &keys,
    ];
    let mut hasher = Hasher::default()
        .field(FORMAT)
        .field(std::env::consts::ARCH)
        .field(ids.uid.to_string())
        .field(ids.gid.to_string())
        .field([u8::from(ids.is_single())])
        .field(settings.source_date_epoch.to_le_bytes())
        .field(before.clone().finish().0);
    for text in texts {
        hasher = match text {
            Some(text) => hasher.field("1").field(text),
            None => hasher.field("0"),
        };
    }
    hasher.finish()
}

fn next(context: Context, below: &Key, step: &Step, revision: u32, after: &Digest) -> Key {
    // A configuration parsed from YAML can be serialized as JSON. If a step contains a non-UTF-8 name, only
    // its options are left out of the key.
    let options = serde_json::to_vec(step).unwrap_or_default();
    let mut hasher = Hasher::default()
        .field(&below.0)
        .field(after.clone().finish().0)
        .field(options);
    let takes_files = |step: &Step| matches!(step, Step::Instruction(_)) && step.container().is_some();
    if matches!(step, Step::Container(_) | Step::Build(_) | Step::SubConfig(_)) || takes_files(step) {
        for (name, build) in context.images {
            hasher = hasher.field(name).field(build);
        }
    }
    if let Some(others) = after.others() {
        hasher = hasher.field("beside the version").field(others);
    }
    if revision > 0 {
        hasher = hasher.field("revision").field(revision.to_string());
    }
    hasher.finish()
}

/// Returns the key of the finished image. Finalization depends on the container's own options and on its
/// name, from which the machine ID is derived.
fn finished(last: &Key, name: &str, container: &Container) -> Key {
    let options = (
        name,
        &container.data_dirs,
        &container.resolv_conf_path,
        &container.hosts_file_path,
    );
    Hasher::default()
        .field(&last.0)
        .field("finished")
        .field(serde_json::to_vec(&options).unwrap_or_default())
        .finish()
}

/// Returns the key of the layer in which a base system, in the state `system`, installs the tools for
/// `features` on top of `layers`.
pub fn tools(layers: &[super::Id], system: &[u8], features: &str) -> Key {
    let hasher = Hasher::default().field(FORMAT).field("tools");
    let all = layers.iter().fold(hasher, |h, id| {
        h.field(id.key.as_bytes()).field(id.made.as_bytes())
    });
    all.field(system).field(features).finish()
}

/// Returns the key of the single layer that results from merging `layers`.
pub fn merged(layers: &[super::Id]) -> Key {
    let all = layers.iter().fold(Hasher::default().field("merged"), |h, id| {
        h.field(id.key.as_bytes()).field(id.made.as_bytes())
    });
    all.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::namespace::{IdMap, IdMapping, MapMethod};
    use crate::vagga::build::step::{Container as Base, Sh};
    use crate::vagga::version::Sink;

    fn ids(outside: u32) -> IdMaps {
        let map = IdMap(vec![IdMapping {
            inside: 0,
            outside,
            count: 1,
        }]);
        IdMaps {
            uid: map.clone(),
            gid: map,
            method: MapMethod::SingleId,
        }
    }

    fn chain(setup: &[Step], ids: &IdMaps, settings: &Settings, images: &[(String, String)]) -> Chain {
        let container = Container {
            setup: setup.to_vec(),
            ..crate::vagga::config::samples::container()
        };
        let mut digest = Digest::new();
        let mut boundaries = vec![digest.clone()];
        for step in setup {
            digest.item(format!("{}\0", step.name()).as_bytes());
            boundaries.push(digest.clone());
        }
        let context = Context {
            ids,
            settings,
            images,
        };
        Chain::new(context, "c", &container, &boundaries)
    }

    fn sh(text: &str) -> Step {
        Step::Sh(Sh(text.into()))
    }

    #[test]
    fn a_changed_step_changes_its_key_and_those_after_it() {
        let (ids, settings) = (ids(1000), Settings::default());
        let one = chain(&[sh("a"), sh("b"), sh("c")], &ids, &settings, &[]);
        let two = chain(&[sh("a"), sh("x"), sh("c")], &ids, &settings, &[]);
        assert_eq!(one.steps.len(), 4);
        assert_eq!(one.steps[..2], two.steps[..2]);
        assert!(one.steps[2..].iter().all(|key| !two.steps.contains(key)));
        assert_ne!(one.finished, two.finished);
        // Another container that starts with the same steps shares their layers.
        let longer = chain(&[sh("a"), sh("b"), sh("c"), sh("d")], &ids, &settings, &[]);
        assert_eq!(one.steps[..], longer.steps[..4]);
    }

    /// The expected keys come from release 0.9.0, whose layers must remain usable.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn layers_of_earlier_versions_keep_their_names() {
        let images = [("base".to_string(), "build".to_string())];
        let setup = [Step::Container(Base("base".into())), sh("a")];
        let chain = chain(&setup, &ids(1000), &Settings::default(), &images);
        let tools = tools(&[], b"system", "[Python3]");
        let keys: Vec<&str> = chain
            .steps
            .iter()
            .chain([&chain.finished, &tools])
            .map(Key::as_str)
            .collect();
        let released = [
            "7a2aad2fb40f6cd36b592a09879ad71f",
            "788e3155f6032f7430f34d609880b4ba",
            "f33f072887658be36afbadd5b1a0bedf",
            "7aefbb21ccd8dc16059a9ac7451d4fc4",
            "b44a69a1bf9e717bb078a000fcbe94d8",
        ];
        assert_eq!(keys, released);
    }

    #[test]
    fn a_raised_revision_gives_new_keys_from_the_step_on() {
        let (ids, settings) = (ids(1000), Settings::default());
        let context = Context {
            ids: &ids,
            settings: &settings,
            images: &[],
        };
        let below = root(context, &Digest::new());
        let step = |below: &Key, revision| next(context, below, &sh("a"), revision, &Digest::new());
        let (old, one, two) = (step(&below, 0), step(&below, 1), step(&below, 2));
        assert!(old != one && one != two && two != old);
        assert_ne!(step(&old, 0), step(&one, 0));
    }

    #[test]
    fn ids_mirrors_and_images_count() {
        let settings = Settings::default();
        let one = chain(&[sh("a")], &ids(1000), &settings, &[]);
        assert_ne!(one, chain(&[sh("a")], &ids(1001), &settings, &[]));
        let mirror = Settings {
            debian_mirror: Some("http://m".into()),
            ..Settings::default()
        };
        assert_ne!(one, chain(&[sh("a")], &ids(1000), &mirror, &[]));
        let base = |build: &str| {
            let images = [("base".to_string(), build.to_string())];
            chain(
                &[Step::Container(Base("base".into())), sh("a")],
                &ids(0),
                &settings,
                &images,
            )
        };
        assert_eq!(base("1").steps[0], base("2").steps[0]);
        assert_ne!(base("1").steps[1], base("2").steps[1]);
    }

    #[test]
    fn names_of_layers() {
        let key = chain(&[], &ids(0), &Settings::default(), &[]).finished;
        assert_eq!(Key::parse(key.as_str()), Some(key));
        for bad in ["", "..", ".lock", ".tmp.0", "ABCDEF"] {
            assert_eq!(Key::parse(bad), None);
        }
    }
}
