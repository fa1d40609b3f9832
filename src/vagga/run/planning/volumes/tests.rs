//! Tests of the mount plans for plain containers, for each kind of volume and for invalid volumes.

use common::lithos_config::container::TmpfsSubdirConfig;
use common::service::SnapshotVolumeOptions;
use vagga_base::ids::configured_range::default_ranges;

use super::*;

fn container() -> VaggaContainerConfig {
    VaggaContainerConfig {
        uids: default_ranges(),
        gids: default_ranges(),
        resolv_conf_path: Some("/etc/resolv.conf".into()),
        hosts_file_path: Some("/etc/hosts".into()),
        ..vagga_project::testing::container()
    }
}

/// Returns the mount plan for a command with the given volumes, one line per operation. Operations under
/// `/dev` are omitted.
fn plan(
    container: &VaggaContainerConfig,
    command_volumes: &[(&str, VaggaVolumeConfig)],
) -> Result<Vec<String>, VaggaError> {
    let external = BTreeMap::from([
        ("data".into(), "/srv/data".into()),
        ("a/b".into(), "/srv/ab".into()),
    ]);
    let command_volumes = command_volumes
        .iter()
        .map(|(p, v)| (PathBuf::from(p), v.clone()))
        .collect();
    let ops = mount_operations(
        container,
        &command_volumes,
        &ContainerMountPlanParams {
            home_cache: Some(BindMountSource::Host("/cache-of-home".into())),
            project: "/p".as_ref(),
            cache: "/c".as_ref(),
            external: &external,
            binary_dir: "/b".as_ref(),
            resolv_conf: Some(DnsConfigFileOrigin::Host("/etc/resolv.conf".as_ref())),
            hosts: Some(DnsConfigFileOrigin::Host("/etc/hosts".as_ref())),
            image: &|name| Ok(BindMountSource::Host(PathBuf::from("/i").join(name))),
            persistent: &|_, p| Ok(BindMountSource::Host(PathBuf::from("/v").join(&p.name))),
            image_volumes: &BTreeMap::new(),
            cover: &MaskedProjectDirs::default(),
            reads_storage: false,
            is_host_root: false,
            convention: DefaultMountConvention::Vagga,
        },
    )?;
    Ok(ops
        .iter()
        .filter(|op| !op.target().starts_with("/dev"))
        .map(MountOperation::to_string)
        .collect())
}

#[test]
fn plain_container_gets_the_standard_mounts() {
    let lines = plan(&container(), &[]).unwrap();
    assert_eq!(
        lines,
        [
            "proc /proc",
            "bind /sys /sys ro",
            "bind /p /work rw",
            "tmpfs /run mode=755",
            "dir /run/shm mode=1777",
            "tmpfs /tmp mode=1777",
            "dir /tmp/.cache mode=755",
            "bind /cache-of-home /tmp/.cache rw",
            "bind /etc/resolv.conf /etc/resolv.conf ro",
            "bind /etc/hosts /etc/hosts ro",
        ]
    );
}

#[test]
fn command_volumes_take_precedence_and_parents_mount_first() {
    let mut c = container();
    c.resolv_conf_path = None;
    c.volumes.insert("/etc".into(), VaggaVolumeConfig::Empty);
    let lines = plan(
        &c,
        &[
            ("/etc", VaggaVolumeConfig::BindRW("/work/etc".into())),
            (
                "/etc/hosts",
                VaggaVolumeConfig::BindRO("/volumes/data/hosts".into()),
            ),
            ("/etc-other", VaggaVolumeConfig::Container("x".into())),
            ("/run", VaggaVolumeConfig::BindRW("/volumes/a/b".into())),
        ],
    )
    .unwrap();
    assert_eq!(
        lines[3..],
        [
            "bind /p//etc /etc rw",
            "bind /srv/data//hosts /etc/hosts ro",
            "bind /i/x /etc-other ro",
            "bind /srv/ab /run rw",
            "tmpfs /tmp mode=1777",
            "dir /tmp/.cache mode=755",
            "bind /cache-of-home /tmp/.cache rw",
        ]
    );
}

#[test]
fn home_cache_is_mounted_unless_path_is_occupied() {
    let tmpfs_with_subdir = |name: &str| {
        VaggaVolumeConfig::Tmpfs(TmpfsVolumeOptions {
            size: None,
            mode: 0o755,
            subdirs: BTreeMap::from([(name.into(), TmpfsSubdirConfig { mode: 0o755 })]),
            files: BTreeMap::new(),
        })
    };
    let mounts_home_cache = |command_volumes: &[(&str, VaggaVolumeConfig)]| {
        let lines = plan(&container(), command_volumes).unwrap();
        lines.iter().any(|line| line.contains("/cache-of-home"))
    };
    assert!(mounts_home_cache(&[]) && mounts_home_cache(&[("/tmp", tmpfs_with_subdir("x"))]));
    assert!(!mounts_home_cache(&[("/tmp", tmpfs_with_subdir(".cache/pip"))]));
    assert!(!mounts_home_cache(&[(
        "/tmp/.cache/pip",
        VaggaVolumeConfig::CacheDir("pip".into())
    )]));
    assert!(!mounts_home_cache(&[(
        "/tmp",
        VaggaVolumeConfig::BindRW("/work/tmp".into())
    )]));
}

#[test]
fn each_volume_kind_produces_its_operation() {
    let tmpfs = VaggaVolumeConfig::Tmpfs(TmpfsVolumeOptions {
        size: Some(5),
        mode: 0o700,
        subdirs: BTreeMap::from([("x".into(), TmpfsSubdirConfig { mode: 0o755 })]),
        files: BTreeMap::from([("x/f".into(), Some("text".into())), ("g".into(), None)]),
    });
    let snapshot = VaggaVolumeConfig::Snapshot(SnapshotVolumeOptions {
        size: 7,
        owner_uid: Some(1),
        owner_gid: None,
        container: Some("o".into()),
    });
    let persistent = VaggaVolumeConfig::Persistent(PersistentVolumeOptions {
        name: "db".into(),
        owner_uid: 0,
        owner_gid: 0,
        read_only: false,
        init_command: None,
    });
    let lines = plan(
        &container(),
        &[
            ("/a", tmpfs),
            ("/b", snapshot),
            ("/c", persistent),
            ("/d", VaggaVolumeConfig::CacheDir("n".into())),
            ("/e", VaggaVolumeConfig::VaggaBin),
            ("/f", VaggaVolumeConfig::BindRO("/vagga/root/etc".into())),
        ],
    )
    .unwrap();
    assert_eq!(
        lines[3..12],
        [
            "tmpfs /a size=5 mode=700",
            "dir /a/x mode=755",
            "file /a/g mode=644 bytes=0",
            "file /a/x/f mode=644 bytes=4",
            "snapshot /b size=7 uid=1 from=/i/o",
            "bind /v/db /c rw",
            "bind /c//n /d rw",
            "bind /b /e ro",
            "bind (root)/etc /f ro",
        ]
    );
}

#[test]
fn bad_sources_and_targets_are_refused() {
    let message = |path: &str, v| plan(&container(), &[(path, v)]).unwrap_err();
    let e = message("/x", VaggaVolumeConfig::CacheDir("".into()));
    assert_eq!(e.message, "cannot mount !CacheDir: the path must not be empty");
    assert_eq!(e.exit, exit::SETUP);
    let e = message("/x", VaggaVolumeConfig::CacheDir("/cache".into()));
    assert_eq!(
        e.message,
        "cannot mount !CacheDir \"/cache\": the path must be relative; it names a directory in vagga's \
         cache, as in `!CacheDir pip`"
    );
    message("/x", VaggaVolumeConfig::CacheDir("../x".into()));
    message("/x", VaggaVolumeConfig::BindRW("/etc".into()));
    message("/x", VaggaVolumeConfig::BindRW("/volumes/nosuch".into()));
    message("/work", VaggaVolumeConfig::Empty);
    message("/", VaggaVolumeConfig::Empty);
}
