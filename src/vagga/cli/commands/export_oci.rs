//! The `vagga export_oci` command, which exports an image in OCI format.

use std::path::PathBuf;

use common::cli::{flag, option, options};
use common::container::program::DEFAULT_SEARCH_PATH;
use vagga_base::failure::IoErrorContextExt;
use vagga_project::images::build;
use vagga_project::images::oci::export::{OciExportParams, OciLayerCompression};
use vagga_project::storage::{ImageStartupConfig, metadata};

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
};

options! {
    struct Options {
        /// Directory to create, or an archive if the name ends in .tar (default: CONTAINER.oci)
        output: Option<PathBuf> = option(&["-o", "--output"], "PATH").once(),
        /// Image tag (default: the version hash)
        tag: Option<String> = option(&["--tag"], "TAG").once(),
        /// Compress layers with zstd instead of gzip
        zstd: bool = flag(&["--zstd"]),
        container: String = CONTAINER,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "export_oci",
    "Export a container's image in OCI format, for Podman, skopeo or Docker",
    &Handler::Project(run),
)
.examples(&["vagga export_oci app --output app.tar --tag v1"])
.uncommon();

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let container = &options.container;
    names::check_container(&project.config, container)?;
    let storage = ProjectStorage::open(project)?;
    let image = build::ensure_for_export(project, &storage, container, globals.build_mode)?;
    let _image_guard = storage.use_image(&image);
    let mut environ = metadata::read_environ(&image.dir).map_err(|e| {
        VaggaError::new(format!(
            "cannot read the environment variables of image {:?}: {e}; rebuild the container with `vagga \
             build --force {container}`",
            image.dir
        ))
    })?;
    environ
        .entry("PATH".into())
        .or_insert_with(|| DEFAULT_SEARCH_PATH.into());
    if let Some(config) = project.config.containers.get(container) {
        environ.extend(config.environ.clone());
    }
    let version = image.dir.extension().unwrap_or_default().to_string_lossy();
    let export = OciExportParams {
        startup: ImageStartupConfig::read_with_ports(&project.config, &image)
            .with_path("read the entrypoint metadata of", &image.dir)?,
        image: &image,
        layers: &storage.layers(),
        tag: options.tag.as_deref().unwrap_or(&version),
        environ,
        epoch: image.max_mtime(project.settings.source_date_epoch),
        compression: if options.zstd {
            OciLayerCompression::Zstd
        } else {
            OciLayerCompression::Gzip
        },
    };
    let target = options
        .output
        .unwrap_or_else(|| PathBuf::from(format!("{container}.oci")));
    export.write(&target).map(|()| 0)
}
