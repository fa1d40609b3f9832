//! Mounts the files of a stopped Compose service, for `vagga cp`.

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::options::VaggaGlobalOptions;
use vagga_base::sandbox;
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;

use crate::one_off::ConfiguredService;
use crate::planning::spec::{InvocationWideSettings, VaggaProcessSpec};
use crate::setup::service_record::ServiceRecord;
use crate::setup::service_root;
use crate::setup::transient::TransientRootfs;

/// The root file system of a service's record, with the service's volumes.
pub struct StoppedServiceRoot(VaggaProcessSpec);

impl StoppedServiceRoot {
    pub fn plan(
        project: &VaggaProject,
        storage: &ProjectStorage,
        service: &ConfiguredService<'_>,
        record: &ServiceRecord,
    ) -> Result<StoppedServiceRoot, VaggaError> {
        let context = InvocationWideSettings {
            project,
            storage,
            globals: &VaggaGlobalOptions::default(),
            caller_env: &[],
            command: Some(service.group_name),
            service: Some(service.name),
            name_resolution: None,
            one_off_volumes: None,
        };
        let image = service_root::recorded_image(storage, record, &service.config.container)?;
        // A running supervisor keeps the record's own work directory for the next start.
        let scratch = || TransientRootfs::create(&project.root, storage, &image);
        let mut process = context.plan_with_root(service.config, &[], &[], &|_| scratch())?;
        if let Some(scratch) = &process.transient {
            process.plan.base = scratch.base_with_files_of(&record.path);
        }
        process._image_locks.extend(storage.use_image(&image));
        Ok(StoppedServiceRoot(process))
    }

    /// Returns the user and group that own the files which the service creates.
    pub fn owner(&self) -> (u32, u32) {
        let ids = &self.0.ids;
        let gid = if ids.swaps_with_root { 0 } else { ids.gid };
        (ids.external.unwrap_or(ids.uid), gid)
    }

    /// Calls `work` with the root directory, in a child process that is root in the container. Returns its exit code.
    pub fn enter(
        &self,
        work: impl FnOnce(Result<ConfinedRootDir, VaggaError>) -> u8,
    ) -> Result<u8, VaggaError> {
        let mount = || {
            self.0.setup_tasks.iter().try_for_each(|task| task.run())?;
            self.0.plan.enter().map_err(|e| VaggaError::new(e.to_string()))?;
            ConfinedRootDir::open("/").with_action("open the container's root directory")
        };
        sandbox::run(&self.0.maps, || work(mount())).map(|status| status.exit_code())
    }
}
