//! Computes layer cache keys. A key is a digest of everything that a build step's result depends on,
//! including the preceding steps.
//!
//! A container's version hash covers the configuration and the project's files. The version hash omits some
//! inputs, either for compatibility or because they differ between hosts. A layer key also covers those
//! inputs: user and group IDs, the architecture, mirrors, every option of a step, and the specific build of
//! each referenced container's image.

use std::fmt;

use blake2::{Blake2b512, Digest as _};
use rustc_serialize::hex::ToHex;
use vagga_base::ids::ContainerIdMaps;

use crate::config::project::ImagePulls;
use crate::config::{SetupStep, VaggaContainerConfig, VaggaSettings};
use crate::images::version::ContainerVersionHasher;
use crate::storage::migrate::{LAYER_KEY_TAG, step_key_text};

/// Number of hex digits in a layer key.
const KEY_LENGTH: usize = 32;

/// The cache key of a layer, which is also its directory name: 32 hex digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BuildLayerCacheKey(String);

impl BuildLayerCacheKey {
    /// Parses a directory name. Returns `None` if the name is not a layer key.
    pub fn parse(name: &str) -> Option<BuildLayerCacheKey> {
        let digits = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (name.len() == KEY_LENGTH && name.bytes().all(digits)).then(|| BuildLayerCacheKey(name.to_string()))
    }

    /// Returns the key's hex digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for BuildLayerCacheKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The inputs to layer keys that are the same for all steps of a build.
#[derive(Debug, Clone, Copy)]
pub struct CommonLayerKeyFields<'a> {
    /// The ID mappings, which determine the owners of files on disk.
    pub ids: &'a ContainerIdMaps,
    /// The user's settings. They affect layer keys because package mirrors and signing keys are written into
    /// the files of the installed Linux distribution.
    pub settings: &'a VaggaSettings,
    /// The names of the images that build steps refer to, each with a string that identifies the specific
    /// build of that image.
    pub images: &'a [(String, String)],
    pub image_pins: &'a ImagePulls,
}

/// The cache keys of all layers of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerCacheKeyChain {
    /// The cache key of the empty root file system, followed by the cache key after each build step.
    pub steps: Vec<BuildLayerCacheKey>,
    /// The key of the finished image.
    pub finished: BuildLayerCacheKey,
}

impl LayerCacheKeyChain {
    /// Computes the layer cache keys of the container `name`. `boundaries` holds the state of the container's
    /// version hash before the first build step and after each step. If `boundaries` covers only some leading
    /// steps, keys are computed only for those steps.
    pub fn new(
        context: CommonLayerKeyFields,
        name: &str,
        container: &VaggaContainerConfig,
        boundaries: &[ContainerVersionHasher],
    ) -> LayerCacheKeyChain {
        let first = boundaries.first().cloned().unwrap_or_default();
        let mut steps = vec![root_key(context, &first)];
        let mut last = steps
            .first()
            .cloned()
            .unwrap_or_else(|| root_key(context, &first));
        for (step, after) in container.setup.iter().zip(boundaries.iter().skip(1)) {
            last = step_key(context, &last, step, step.revision(), after);
            steps.push(last.clone());
        }
        let finished = finished_key(&last, name, container);
        LayerCacheKeyChain { steps, finished }
    }

    /// Appends the layer key for one more `step` of `container`. `after` is the container's version digest
    /// after that step.
    pub fn extend(
        &mut self,
        context: CommonLayerKeyFields,
        name: &str,
        container: &VaggaContainerConfig,
        step: &SetupStep,
        after: &ContainerVersionHasher,
    ) {
        if let Some(last) = self
            .steps
            .last()
            .map(|last| step_key(context, last, step, step.revision(), after))
        {
            self.finished = finished_key(&last, name, container);
            self.steps.push(last);
        }
    }
}

/// Hashes length-prefixed fields, so that different sequences of fields never produce the same input.
#[derive(Default)]
struct LayerCacheKeyHasher(Blake2b512);

impl LayerCacheKeyHasher {
    fn field(mut self, bytes: impl AsRef<[u8]>) -> LayerCacheKeyHasher {
        let bytes = bytes.as_ref();
        self.0.update((bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
        self
    }

    fn finish(self) -> BuildLayerCacheKey {
        let mut hex = self.0.finalize().as_slice().to_hex();
        hex.truncate(KEY_LENGTH);
        BuildLayerCacheKey(hex)
    }
}

fn root_key(context: CommonLayerKeyFields, before: &ContainerVersionHasher) -> BuildLayerCacheKey {
    let CommonLayerKeyFields { ids, settings, .. } = context;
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
    let mut hasher = LayerCacheKeyHasher::default()
        .field(LAYER_KEY_TAG)
        .field(vagga_base::platform::target())
        .field(ids.uid.to_string())
        .field(ids.gid.to_string())
        .field([u8::from(ids.is_single_id())])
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

fn step_key(
    context: CommonLayerKeyFields,
    parent: &BuildLayerCacheKey,
    step: &SetupStep,
    revision: u32,
    after: &ContainerVersionHasher,
) -> BuildLayerCacheKey {
    if let SetupStep::Instruction(instruction) = step {
        // `after` covers the stage name, which would prevent stages from sharing their base image.
        if let Some((image, platform)) = instruction.registry_base_image() {
            let fields = [parent.as_str(), "FROM", image, platform, &revision.to_string()];
            let pin = context.image_pins.get(image).filter(|pin| pin.is_versioned);
            return fields
                .into_iter()
                .chain(pin.map(|pin| pin.image.digest.as_str()))
                .fold(LayerCacheKeyHasher::default(), LayerCacheKeyHasher::field)
                .finish();
        }
    }
    let mut hasher = LayerCacheKeyHasher::default()
        .field(&parent.0)
        .field(after.clone().finish().0)
        .field(step_key_text(step));
    let copies_from_image =
        |step: &SetupStep| matches!(step, SetupStep::Instruction(_)) && step.container().is_some();
    if matches!(
        step,
        SetupStep::Container(_) | SetupStep::Build(_) | SetupStep::SubConfig(_)
    ) || copies_from_image(step)
    {
        for (name, build) in context.images {
            hasher = hasher.field(name).field(build);
        }
    }
    if let Some(others) = after.extra_hash() {
        hasher = hasher.field("beside the version").field(others);
    }
    if revision > 0 {
        hasher = hasher.field("revision").field(revision.to_string());
    }
    hasher.finish()
}

/// Returns the layer cache key of the finished image. The final cleanup and setup of an image depends on the
/// container's own options. It also depends on the container's name, from which `/etc/machine-id` is derived.
fn finished_key(
    last: &BuildLayerCacheKey,
    name: &str,
    container: &VaggaContainerConfig,
) -> BuildLayerCacheKey {
    let options = (
        name,
        &container.data_dirs,
        &container.resolv_conf_path,
        &container.hosts_file_path,
    );
    // The revision ignores cached layers that delete the temporary files of a pulled image.
    let tag = if container.is_pulled_image() {
        "finished, revision 1"
    } else {
        "finished"
    };
    LayerCacheKeyHasher::default()
        .field(&last.0)
        .field(tag)
        .field(serde_json::to_vec(&options).unwrap_or_default())
        .finish()
}

/// Returns the cache key of the layer that holds the toolchain packages (such as compilers) for `features`.
/// `layers` are the layers below it. `system` is the serialized state of the package manager that installs
/// the packages.
pub fn tools_key(layers: &[super::BuildLayerId], system: &[u8], features: &str) -> BuildLayerCacheKey {
    let hasher = LayerCacheKeyHasher::default().field(LAYER_KEY_TAG).field("tools");
    let all = layers.iter().fold(hasher, |h, id| {
        h.field(id.key.as_bytes()).field(id.build_id.as_bytes())
    });
    all.field(system).field(features).finish()
}

/// Returns the key of the single layer that results from merging `layers`.
pub fn merged_key(layers: &[super::BuildLayerId]) -> BuildLayerCacheKey {
    let all = layers
        .iter()
        .fold(LayerCacheKeyHasher::default().field("merged"), |h, id| {
            h.field(id.key.as_bytes()).field(id.build_id.as_bytes())
        });
    all.finish()
}

/// Returns the key to which the retained layer `id` moves when another build of its step replaces it.
pub fn replaced_key(id: &super::BuildLayerId) -> BuildLayerCacheKey {
    let hasher = LayerCacheKeyHasher::default().field("replaced");
    hasher
        .field(id.key.as_bytes())
        .field(id.build_id.as_bytes())
        .finish()
}

#[cfg(test)]
mod tests {
    use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};

    use super::*;
    use crate::images::build::step::{BaseContainerStep as Base, ShStep};
    use crate::images::version::VersionHashInputSink;

    fn ids(outside: u32) -> ContainerIdMaps {
        let map = UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside,
            count: 1,
        }]);
        ContainerIdMaps {
            uid: map.clone(),
            gid: map,
            method: IdMapWriteMethod::SingleId,
        }
    }

    fn chain(
        setup: &[SetupStep],
        ids: &ContainerIdMaps,
        settings: &VaggaSettings,
        images: &[(String, String)],
    ) -> LayerCacheKeyChain {
        let container = VaggaContainerConfig {
            setup: setup.to_vec(),
            ..crate::testing::container()
        };
        let mut digest = ContainerVersionHasher::new();
        let mut boundaries = vec![digest.clone()];
        for step in setup {
            digest.item(format!("{}\0", step.name()).as_bytes());
            boundaries.push(digest.clone());
        }
        let context = CommonLayerKeyFields {
            ids,
            settings,
            images,
            image_pins: &ImagePulls::new(),
        };
        LayerCacheKeyChain::new(context, "c", &container, &boundaries)
    }

    fn sh(text: &str) -> SetupStep {
        SetupStep::Sh(ShStep(text.into()))
    }

    #[test]
    fn a_changed_step_changes_its_key_and_those_after_it() {
        let (ids, settings) = (ids(1000), VaggaSettings::default());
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

    /// A change of these keys would make every user rebuild all layers.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn keys_are_stable() {
        let images = [("base".to_string(), "build".to_string())];
        let setup = [SetupStep::Container(Base("base".into())), sh("a")];
        let chain = chain(&setup, &ids(1000), &VaggaSettings::default(), &images);
        let tools = tools_key(&[], b"system", "[Python3]");
        let keys: Vec<&str> = chain
            .steps
            .iter()
            .chain([&chain.finished, &tools])
            .map(BuildLayerCacheKey::as_str)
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
    fn raising_revision_changes_keys_from_that_step_on() {
        let (ids, settings) = (ids(1000), VaggaSettings::default());
        let context = CommonLayerKeyFields {
            ids: &ids,
            settings: &settings,
            images: &[],
            image_pins: &ImagePulls::new(),
        };
        let below = root_key(context, &ContainerVersionHasher::new());
        let step = |below: &BuildLayerCacheKey, revision| {
            step_key(context, below, &sh("a"), revision, &ContainerVersionHasher::new())
        };
        let (old, one, two) = (step(&below, 0), step(&below, 1), step(&below, 2));
        assert!(old != one && one != two && two != old);
        assert_ne!(step(&old, 0), step(&one, 0));
    }

    #[test]
    fn keys_depend_on_ids_mirrors_and_images() {
        let settings = VaggaSettings::default();
        let one = chain(&[sh("a")], &ids(1000), &settings, &[]);
        assert_ne!(one, chain(&[sh("a")], &ids(1001), &settings, &[]));
        let mirror = VaggaSettings {
            debian_mirror: Some("http://m".into()),
            ..VaggaSettings::default()
        };
        assert_ne!(one, chain(&[sh("a")], &ids(1000), &mirror, &[]));
        let base = |build: &str| {
            let images = [("base".to_string(), build.to_string())];
            chain(
                &[SetupStep::Container(Base("base".into())), sh("a")],
                &ids(0),
                &settings,
                &images,
            )
        };
        assert_eq!(base("1").steps[0], base("2").steps[0]);
        assert_ne!(base("1").steps[1], base("2").steps[1]);
    }

    #[test]
    fn parses_only_valid_keys() {
        let key = chain(&[], &ids(0), &VaggaSettings::default(), &[]).finished;
        assert_eq!(BuildLayerCacheKey::parse(key.as_str()), Some(key));
        for bad in ["", "..", ".lock", ".tmp.0", "ABCDEF"] {
            assert_eq!(BuildLayerCacheKey::parse(bad), None);
        }
    }
}
