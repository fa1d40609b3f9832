//! Reads the values of `RUN --mount=type=secret`. A value is read only when its instruction runs, so the
//! configuration, versions and layer keys never contain it.

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::local_path;
use vagga_base::selection::CompiledFileFilter;

use crate::dockerfile::context::{BuildSecretSource, DockerBuildContext};
use crate::dockerfile::mount::DockerfileSecretMount;
use crate::dockerfile::release_context::ProductionFile;
use crate::images::build::builder::ImageBuilder;

/// Returns the value that the deploy file has for a secret.
pub fn production_file<'a>(
    secret: &DockerfileSecretMount,
    context: &'a DockerBuildContext,
) -> Option<&'a ProductionFile> {
    let name = context.secrets.get(&secret.id)?.name();
    let value = context.release.build_secret(&name);
    value.or_else(|| context.release.env_files().get(&context.secret_file(&secret.id)?))
}

/// Returns the value of a secret, or `None` if an optional secret has no value.
pub fn read(
    b: &mut ImageBuilder,
    secret: &DockerfileSecretMount,
    context: &DockerBuildContext,
) -> Result<Option<Vec<u8>>, VaggaError> {
    if let Some(file) = production_file(secret, context) {
        return Ok(Some(file.text_for(b.storage.is_private)?.to_vec()));
    }
    let subject = format!("build secret {:?}", secret.id);
    let problem = match context.secrets.get(&secret.id) {
        Some(BuildSecretSource::File(path)) => {
            return b
                .project
                .read(path)
                .map(Some)
                .map_err(|e| e.with_context(&subject));
        }
        Some(BuildSecretSource::External(path)) => {
            let file = local_path(path, &b.project.root, &b.project.settings.external_volumes)
                .ok_or_else(|| VaggaError::new(format!("{subject}: {path:?} must start with /volumes/")))??;
            return Ok(Some(std::fs::read(&file).with_path("read", &file)?));
        }
        Some(BuildSecretSource::Env(name)) => match b.project.variable(name)? {
            Some(value) => {
                let copies_own_file = context.release.env_files().is_empty();
                if copies_own_file && is_in_copyable_env_file(b, context, &value) {
                    b.progress.warn(&format!(
                        "{subject} is in .env, which `COPY .` would put into the image; add .env to .dockerignore"
                    ));
                }
                return Ok(Some(value.into_bytes()));
            }
            None => format!(
                "{subject} has no value; set {name} in .env, or export it and add it to `allow-environ`"
            ),
        },
        None => format!(
            "{subject} is not defined; add it to `secrets` of the !Dockerfile step or the Compose `build`"
        ),
    };
    if secret.required {
        return Err(VaggaError::new(problem));
    }
    b.progress.warn(&problem);
    Ok(None)
}

/// Unlike a secret file, `.env` stays in the build context, because builds read their other settings from it.
fn is_in_copyable_env_file(b: &ImageBuilder, context: &DockerBuildContext, value: &str) -> bool {
    let name = ".env".into();
    let filter = CompiledFileFilter::unless_ignored([(&context.ignored, &name)]);
    let text = b.project.read(&context.dir.join(&name)).unwrap_or_default();
    filter.is_ok_and(|filter| filter.may_select_source(false))
        && !value.is_empty()
        && String::from_utf8_lossy(&text).contains(value)
}
