//! Checks the version hash encoding against the published test vectors.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use vagga_base::ids::configured_range::ConfiguredIdRange;
use vagga_base::selection::BuildStepFileFilter;

use super::fixture::{VersionTestProject, container};
use super::*;
use crate::images::build::step::*;

const SAMPLE_SHA256: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn short_hash(setup: Vec<SetupStep>) -> String {
    VersionTestProject::new(vec![("x", container(setup))])
        .version("x")
        .unwrap()
        .short()
}

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|s| s.to_string()).collect()
}

fn some(s: &str) -> Option<String> {
    Some(s.to_string())
}

fn alpine_with_packages() -> Vec<SetupStep> {
    vec![
        SetupStep::Alpine(AlpineStep("v3.20".into())),
        SetupStep::Install(InstallStep(strings(&["bash", "make"]))),
    ]
}

#[test]
fn base_system_steps_match_vectors() {
    assert_eq!(short_hash(vec![]), "4f6b3d28");
    assert_eq!(
        short_hash(vec![SetupStep::Alpine(AlpineStep("v3.15".into()))]),
        "86210ade"
    );
    assert_eq!(
        short_hash(vec![SetupStep::Alpine(AlpineStep("v3.20".into()))]),
        "a9b71d29"
    );
    assert_eq!(short_hash(alpine_with_packages()), "09b41fd9");
    assert_eq!(
        short_hash(vec![SetupStep::Ubuntu(UbuntuStep("noble".into()))]),
        "13b56d80"
    );
    let release = UbuntuReleaseStep {
        codename: some("noble"),
        version: None,
        url: None,
        arch: None,
        keep_chfn_command: false,
        eatmydata: true,
        keyring: None,
        trusted: false,
    };
    assert_eq!(short_hash(vec![SetupStep::UbuntuRelease(release)]), "dec9ba66");
}

#[test]
fn full_hash_and_input_bytes_match_vector() {
    let f = VersionTestProject::new(vec![(
        "x",
        container(vec![SetupStep::Alpine(AlpineStep("v3.20".into()))]),
    )]);
    let hex = f.version("x").unwrap().hex();
    assert_eq!(
        hex,
        "a9b71d293f075e77794cbb38aec2a7312d20d26602dbc1ede52fd73d4bda978730220df65c98c94ee6a0f91fe1b3449f8910d73ba36f37e\
         5902020099a16d439"
    );
    let mut dump = VersionHashByteCollector::default();
    encode_container(
        &VersionHashCache::silent(),
        &f.project,
        &f.storage,
        &f.ids,
        "x",
        &mut dump,
    )
    .unwrap();
    assert_eq!(
        dump.0,
        b"uids\x000-65536\0gids\x000-65536\0COMMAND\0Alpine\0version\0v3.20\0"
    );
}

#[test]
fn repository_steps_match_vectors() {
    assert_eq!(
        short_hash(vec![SetupStep::BuildDeps(BuildDepsStep(strings(&["gcc"])))]),
        "6b269338"
    );
    assert_eq!(
        short_hash(vec![SetupStep::Repo(RepoStep("community".into()))]),
        "899b8d87"
    );
    let alpine = AlpineRepoStep {
        url: None,
        branch: some("edge"),
        repo: "testing".into(),
        tag: some("testing"),
        keys: Vec::new(),
        trusted: false,
    };
    assert_eq!(short_hash(vec![SetupStep::AlpineRepo(alpine)]), "624ec303");
    let ubuntu = UbuntuRepoStep {
        url: some("http://example.org/deb"),
        suite: some("noble"),
        components: strings(&["main", "extra"]),
        trusted: false,
    };
    assert_eq!(short_hash(vec![SetupStep::UbuntuRepo(ubuntu)]), "1825f338");
    let trust = AptTrustStep {
        server: None,
        keys: strings(&["ABCD1234"]),
    };
    assert_eq!(short_hash(vec![SetupStep::AptTrust(trust)]), "ac573723");
    assert_eq!(
        short_hash(vec![SetupStep::UbuntuPPA(UbuntuPPAStep("team/ppa".into()))]),
        "fcd88762"
    );
    assert_eq!(short_hash(vec![SetupStep::UbuntuUniverse]), "00c5ee26");
}

#[test]
fn command_steps_match_vectors() {
    assert_eq!(
        short_hash(vec![SetupStep::Sh(ShStep("echo hi".into()))]),
        "54221543"
    );
    assert_eq!(
        short_hash(vec![SetupStep::Cmd(CmdStep(strings(&["/bin/true", "--x"])))]),
        "286ccf48"
    );
    let env = [("B", "two"), ("A", "1")].map(|(k, v)| (k.to_string(), v.to_string()));
    assert_eq!(short_hash(vec![SetupStep::Env(EnvStep(env.into()))]), "a508fb37");
    let run_as = RunAsStep {
        user_id: 1,
        group_id: 0,
        external_user_id: None,
        supplementary_gids: Vec::new(),
        work_dir: "/work".into(),
        isolate_network: false,
        script: "id".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::RunAs(run_as)]), "f11580df");
}

#[test]
fn file_steps_match_vectors() {
    let text = [(PathBuf::from("/etc/motd"), "hello\n".to_string())];
    assert_eq!(
        short_hash(vec![SetupStep::Text(TextStep(text.into()))]),
        "41937103"
    );
    assert_eq!(
        short_hash(vec![SetupStep::EnsureDir(EnsureDirStep("/srv/data".into()))]),
        "97ddd6e7"
    );
    assert_eq!(
        short_hash(vec![SetupStep::EmptyDir(EmptyDirStep("/var/cache".into()))]),
        "8ba5300a"
    );
    assert_eq!(
        short_hash(vec![SetupStep::Remove(RemoveStep("/usr/share/man".into()))]),
        "95ee1bb2"
    );
    let caches = [(PathBuf::from("/root/.m2"), PathBuf::from("maven"))];
    assert_eq!(
        short_hash(vec![SetupStep::CacheDirs(CacheDirsStep(caches.into()))]),
        "3a5bbc9f"
    );
}

#[test]
fn archive_and_download_steps_match_vectors() {
    let mut download = DownloadStep {
        url: "http://example.org/tool.bin".into(),
        path: "/usr/bin/tool".into(),
        mode: 0o644,
        sha256: None,
    };
    assert_eq!(
        short_hash(vec![SetupStep::Download(download.clone())]),
        "e23d7ad0"
    );
    download.sha256 = some(SAMPLE_SHA256);
    download.mode = 0o755;
    assert_eq!(short_hash(vec![SetupStep::Download(download)]), "98f8d868");
    let mut tar = TarStep {
        url: "http://example.org/a.tar.gz".into(),
        sha256: None,
        path: "/".into(),
        subdir: "".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::Tar(tar.clone())]), "650b4be2");
    tar.sha256 = some(SAMPLE_SHA256);
    tar.path = "/opt/a".into();
    tar.subdir = "a-1.0".into();
    assert_eq!(short_hash(vec![SetupStep::Tar(tar)]), "4e728daa");
    let unzip = UnzipStep {
        url: "./a.zip".into(),
        sha256: None,
        path: "/".into(),
        subdir: "".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::Unzip(unzip)]), "0570f7cc");
    let install = TarInstallStep {
        url: "http://example.org/a.tar.gz".into(),
        sha256: None,
        subdir: None,
        script: "./configure --prefix=/usr\nmake\nmake install\n".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::TarInstall(install)]), "f4483c39");
}

#[test]
fn git_steps_match_vectors() {
    let git = GitStep {
        url: "https://example.org/r.git".into(),
        revision: None,
        branch: None,
        path: "/opt/r".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::Git(git)]), "30e09b89");
    let install = GitInstallStep {
        url: "https://example.org/r.git".into(),
        revision: some("abc123"),
        branch: None,
        subdir: ".".into(),
        script: "make install".into(),
    };
    assert_eq!(short_hash(vec![SetupStep::GitInstall(install)]), "f914720a");
}

#[test]
fn git_describe_at_and_after_a_tag() {
    let step = GitDescribeStep {
        repo: "/work".into(),
        output_file: Some("/version.txt".into()),
        pattern: None,
    };
    let f = VersionTestProject::new(vec![("x", container(vec![SetupStep::GitDescribe(step.clone())]))]);
    assert!(
        matches!(f.version("x"), Err(VersionHashError::FailedInStep(_))),
        "no repository"
    );
    f.git(&["init", "-q"]);
    f.git(&["commit", "-q", "--allow-empty", "-m", "one"]);
    assert!(
        matches!(f.version("x"), Err(VersionHashError::FailedInStep(_))),
        "no tag"
    );
    f.git(&["tag", "-a", "-m", "t", "v1.2.3"]);
    assert_eq!(f.version("x").unwrap().short(), "25948bf2");
    f.git(&["commit", "-q", "--allow-empty", "-m", "two"]);
    f.git(&["tag", "-a", "-m", "t", "other1"]);
    let matched = GitDescribeStep {
        pattern: some("v*"),
        ..step
    };
    let text = matched.describe(&f.project).unwrap();
    assert!(text.starts_with("v1.2.3-1-g") && text.len() == 17, "{text}");
}

#[test]
fn python_steps_match_vectors() {
    let config = PipConfigStep {
        find_links: Vec::new(),
        index_urls: Vec::new(),
        trusted_hosts: Vec::new(),
        dependencies: Some(false),
        cache_wheels: true,
        install_python: true,
        allow_pre_releases: false,
        python_exe: None,
    };
    assert_eq!(short_hash(vec![SetupStep::PipConfig(config)]), "514324e4");
    assert_eq!(
        short_hash(vec![SetupStep::Py3Install(Py3InstallStep(strings(&[
            "flask==3.0.0"
        ])))]),
        "8db42105"
    );
    let f = VersionTestProject::new(vec![(
        "x",
        container(vec![SetupStep::Py3Requirements(Py3RequirementsStep(
            "r.txt".into(),
        ))]),
    )]);
    f.write("r.txt", "flask==3.0.0\n# comment\n\njinja2\n");
    assert_eq!(f.version("x").unwrap().short(), "3e5148e7");
    f.write("r.txt", "flask==3.0.0\n-r more.txt\n");
    f.write("more.txt", "jinja2\n");
    assert_eq!(f.version("x").unwrap().short(), "3e5148e7");
    f.write("more.txt", "-r ./r.txt\n");
    match f.version("x") {
        Err(VersionHashError::FailedInStep(e)) => assert!(e.message.contains("includes itself"), "{e}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn node_ruby_and_php_steps_match_vectors() {
    let npm = NpmConfigStep {
        npm_exe: "npm".into(),
        install_node: true,
        install_yarn: true,
        yarn_exe: "/usr/bin/yarn".into(),
        yarn_version: None,
    };
    assert_eq!(short_hash(vec![SetupStep::NpmConfig(npm)]), "d2b92e58");
    assert_eq!(
        short_hash(vec![SetupStep::NpmInstall(NpmInstallStep(strings(&["webpack"])))]),
        "bb178fb5"
    );
    let dependencies = NpmDependenciesStep {
        file: "package.json".into(),
        package: true,
        dev: true,
        peer: false,
        bundled: true,
        optional: false,
    };
    let f = VersionTestProject::new(vec![(
        "x",
        container(vec![SetupStep::NpmDependencies(dependencies)]),
    )]);
    f.write(
        "package.json",
        r#"{"dependencies":{"z":{},"a":"^1.0"},"devDependencies":{"jest":"29"}}"#,
    );
    assert_eq!(f.version("x").unwrap().short(), "00c46f70");
    let gem = GemConfigStep {
        install_ruby: true,
        gem_exe: None,
        update_gem: true,
    };
    assert_eq!(short_hash(vec![SetupStep::GemConfig(gem)]), "d71053be");
    assert_eq!(
        short_hash(vec![SetupStep::GemInstall(GemInstallStep(strings(&["rake"])))]),
        "73ca1e40"
    );
    let composer = ComposerConfigStep {
        runtime_exe: None,
        include_path: None,
        install_runtime: true,
        install_dev: false,
        keep_composer: false,
        vendor_dir: None,
    };
    assert_eq!(short_hash(vec![SetupStep::ComposerConfig(composer)]), "6eeed7e4");
    assert_eq!(
        short_hash(vec![SetupStep::ComposerInstall(ComposerInstallStep(strings(&[
            "x/y"
        ])))]),
        "b5938a05"
    );
    let dependencies = ComposerDependenciesStep {
        working_dir: None,
        dev: true,
        prefer: None,
        ignore_platform_reqs: false,
        no_autoloader: false,
        no_scripts: false,
        no_plugins: false,
        optimize_autoloader: false,
        classmap_authoritative: false,
    };
    let f = VersionTestProject::new(vec![(
        "x",
        container(vec![SetupStep::ComposerDependencies(dependencies)]),
    )]);
    f.write("composer.json", r#"{"require":{"php":">=8.1"}}"#);
    assert_eq!(f.version("x").unwrap().short(), "5abd5479");
}

/// The original vagga implementation does not include lock files such as `Gemfile.lock` in the version hash.
/// This implementation hashes them only if they exist, so containers without lock files keep their original
/// version hashes.
#[test]
fn lock_files_change_the_version() {
    let npm = SetupStep::NpmDependencies(NpmDependenciesStep {
        file: "package.json".into(),
        package: true,
        dev: true,
        peer: false,
        bundled: true,
        optional: false,
    });
    let gems = SetupStep::GemBundle(GemBundleStep {
        gemfile: "Gemfile".into(),
        without: Vec::new(),
        trust_policy: None,
    });
    let f = VersionTestProject::new(vec![
        ("npm", container(vec![npm])),
        ("gems", container(vec![gems])),
    ]);
    f.write("package.json", "{}");
    f.write("Gemfile", "");
    for (container, lock) in [
        ("npm", "package-lock.json"),
        ("npm", "npm-shrinkwrap.json"),
        ("gems", "Gemfile.lock"),
    ] {
        let mut seen = vec![f.version(container).unwrap().short()];
        for text in ["1", "2"] {
            f.write(lock, &format!("{lock} {text}"));
            let version = f.version(container).unwrap().short();
            assert!(!seen.contains(&version), "{lock}");
            seen.push(version);
        }
    }
}

#[test]
fn container_references_and_settings_match_vectors() {
    let hash_with_base = |step| {
        let f = VersionTestProject::new(vec![
            ("base", container(alpine_with_packages())),
            ("x", container(vec![step])),
        ]);
        f.version("x").unwrap().short()
    };
    assert_eq!(
        hash_with_base(SetupStep::Container(BaseContainerStep("base".into()))),
        "b7374682"
    );
    let build = CopyFromContainerStep {
        container: "base".into(),
        source: "/x".into(),
        path: Some("/y".into()),
        temporary_mount: None,
        rules: Vec::new(),
        content_hash: false,
    };
    assert_eq!(hash_with_base(SetupStep::Build(build)), "03f5a407");
    let mut ids = container(vec![SetupStep::Alpine(AlpineStep("v3.20".into()))]);
    ids.uids = vec![
        ConfiguredIdRange { start: 0, end: 1001 },
        ConfiguredIdRange {
            start: 65534,
            end: 65535,
        },
    ];
    let mut data = container(vec![SetupStep::Alpine(AlpineStep("v3.20".into()))]);
    data.data_dirs = vec!["/srv/data".into()];
    let f = VersionTestProject::new(vec![("ids", ids), ("data", data)]);
    assert_eq!(f.version("ids").unwrap().short(), "26bc6b6b");
    assert_eq!(f.version("data").unwrap().short(), "a1b31895");
}

fn copy_step(source: &str, path: &str) -> SetupStep {
    SetupStep::Copy(CopyStep {
        source: source.into(),
        path: path.into(),
        owner_uid: None,
        owner_gid: None,
        umask: 0o002,
        preserve_permissions: false,
        preserve_times: false,
        filter: BuildStepFileFilter::default(),
    })
}

fn depends_step(path: &str, filter: BuildStepFileFilter) -> SetupStep {
    SetupStep::Depends(DependsStep {
        path: path.into(),
        filter,
    })
}

#[test]
fn copied_files_match_vectors() {
    assert_eq!(short_hash(vec![copy_step("/tmp/a", "/b")]), "794866f0");
    let f = VersionTestProject::new(vec![
        (
            "file",
            container(vec![copy_step("/work/hello.txt", "/etc/hello.txt")]),
        ),
        (
            "depends",
            container(vec![depends_step("hello.txt", BuildStepFileFilter::default())]),
        ),
        ("dir", container(vec![copy_step("/work/d", "/d")])),
    ]);
    assert!(matches!(f.version("file"), Err(VersionHashError::NotReady(_))));
    assert!(matches!(f.version("depends"), Err(VersionHashError::NotReady(_))));
    f.write("hello.txt", "hi\n");
    assert_eq!(f.version("file").unwrap().short(), "d300e580");
    assert_eq!(f.version("depends").unwrap().short(), "89e40473");
    f.write("d/x", "#!/bin/sh\n");
    fs::set_permissions(f.dir.0.join("d/x"), fs::Permissions::from_mode(0o755)).unwrap();
    symlink("x", f.dir.0.join("d/l")).unwrap();
    assert_eq!(f.version("dir").unwrap().short(), "75aec31a");
}

#[test]
fn depends_hashes_only_selected_contents_and_executable_bit() {
    let regex = BuildStepFileFilter {
        include_regex: some("(^hello|(^|.*/)file)$"),
        ..BuildStepFileFilter::default()
    };
    let globs = BuildStepFileFilter {
        rules: strings(&["/hello", "/**/file"]),
        ..BuildStepFileFilter::default()
    };
    let f = VersionTestProject::new(vec![
        ("regex", container(vec![depends_step("dir", regex)])),
        ("globs", container(vec![depends_step("dir", globs)])),
    ]);
    for name in ["dir/exe.sh", "dir/hello", "dir/second", "dir/subdir/file"] {
        f.write(name, "x\n");
    }
    let first = f.version("regex").unwrap();
    assert_eq!(f.version("globs").unwrap(), first);
    let mode = |name: &str, mode| {
        fs::set_permissions(f.dir.0.join(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    mode("dir/subdir", 0o700);
    mode("dir/hello", 0o600);
    f.write("dir/second", "changed\n");
    assert_eq!(f.version("regex").unwrap(), first);
    mode("dir/hello", 0o700);
    let executable = f.version("regex").unwrap();
    assert_ne!(executable, first);
    f.write("dir/hello", "x\ny\n");
    assert_ne!(f.version("regex").unwrap(), first);
    fs::remove_file(f.dir.0.join("dir/hello")).unwrap();
    symlink("second", f.dir.0.join("dir/hello")).unwrap();
    assert_ne!(f.version("regex").unwrap(), first);
    assert_eq!(f.version("globs").unwrap(), f.version("regex").unwrap());
}
