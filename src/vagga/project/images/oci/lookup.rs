//! Finds an image in the registries that the host's configuration lists for its name.

use common::application::pulled_images::{ResolvedImage, SECONDS_PER_DAY};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;
use vagga_base::failure::VaggaError;
use vagga_base::image_name::{OciDigest, OciPlatform, RegistryImageRef};

use super::registry::RegistryImage;
use super::{HostRegistryConfig, OciRegistryClient};

/// A request for one image.
pub struct ImageLookup<'a> {
    pub reference: &'a str,
    /// Replaces the tag of `reference`.
    pub digest: Option<OciDigest>,
    pub platform: OciPlatform,
    /// The setting `image-registry`.
    pub default_registry: Option<&'a str>,
    pub uses_proxies: bool,
}

type ImageConsumer<'a, T> = dyn FnMut(&OciRegistryClient, RegistryImage) -> Result<T, VaggaError> + 'a;

impl ImageLookup<'_> {
    /// Calls `consume` with each registry that has the image, until it succeeds. If all fail, returns the error of
    /// the last registry, and not that of a mirror.
    pub fn find<T>(&self, consume: &mut ImageConsumer<T>) -> Result<T, VaggaError> {
        let mut failure = VaggaError::new(
            "no registry is configured for this image; include the registry host in the image name, or \
             set `image-registry` in ~/.vagga.yaml",
        );
        let mut previous = None;
        for group in HostRegistryConfig::load().candidates(self.reference, self.default_registry)? {
            if previous.as_ref().is_some_and(|name| !self.may_search_after(name)) {
                break;
            }
            for mut name in group {
                name.digest = self.digest.clone().or(name.digest);
                match self.find_in(&name, consume) {
                    Ok(result) => return Ok(result),
                    Err(e) => failure = e,
                }
                log::info!("{name}: {}", failure.message);
                previous = Some(name);
            }
        }
        Err(failure)
    }

    /// Returns whether the search may continue after a failure at `name`. In the next registry, somebody else may
    /// own that name, so a missing login or an outage must not lead there. A digest identifies the content anywhere.
    fn may_search_after(&self, name: &RegistryImageRef) -> bool {
        name.digest.is_some() || OciRegistryClient::new(self.uses_proxies, name).lacks_image()
    }

    fn find_in<T>(&self, name: &RegistryImageRef, consume: &mut ImageConsumer<T>) -> Result<T, VaggaError> {
        let mut registry = OciRegistryClient::new(self.uses_proxies, name);
        let fallback = name.on_api_host();
        let image = match (registry.resolve(&self.platform), &fallback) {
            (Err(e), Some(fallback)) if registry.is_plain_web_server() => {
                registry = OciRegistryClient::new(self.uses_proxies, fallback);
                // The host in the image name is a plain web server, so the request is retried on the registry's
                // API host. If that is not a registry either, report the error from the original host.
                registry
                    .resolve(&self.platform)
                    .map_err(|other| if registry.is_plain_web_server() { e } else { other })?
            }
            (resolved, _) => resolved?,
        };
        consume(&registry, image)
    }
}

impl RegistryImage {
    pub fn resolved_today(&self) -> ResolvedImage {
        let created = self.configuration.created.as_deref().and_then(UtcDateTime::parse);
        ResolvedImage {
            digest: self.digest.to_string(),
            // Reproducible builds use a date at the start of the Unix epoch, which does not order them.
            created: created
                .filter(|date| date.year > 1980)
                .map(|date| date.to_seconds().unsigned_abs()),
            pulled: UnixTime::now().as_secs() / SECONDS_PER_DAY * SECONDS_PER_DAY,
        }
    }
}
