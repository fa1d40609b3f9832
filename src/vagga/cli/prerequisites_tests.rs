//! Tests of [`super::prerequisites`] with the manual's examples, volumes and service groups.

use common::service::{PersistentVolumeOptions, SnapshotVolumeOptions};
use proptest::prelude::*;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig, ServiceSpec, VaggaVolumeConfig};
use vagga_project::testing::{command, config, container, group};
use vagga_run::UserCommandArguments;

use super::prerequisites::*;

fn with_prerequisites(list: &[&str]) -> ServiceSpec {
    let mut c = command();
    c.common.prerequisites = list.iter().map(ToString::to_string).collect();
    c
}

fn chain(commands: &[(&str, &[&str])]) -> ProjectConfig {
    let mut c = config([]);
    for (name, list) in commands {
        c.commands.insert(
            name.to_string(),
            ProjectCommandConfig::Command(with_prerequisites(list)),
        );
    }
    c
}

fn task(name: &str) -> ProjectCommandInvocation {
    ProjectCommandInvocation {
        name: name.into(),
        arguments: UserCommandArguments::default(),
    }
}

fn order_with(c: &ProjectConfig, requested: Vec<ProjectCommandInvocation>, missing: &[&str]) -> String {
    match expand(c, requested, &|volume| missing.contains(&volume)) {
        Ok(tasks) => tasks
            .iter()
            .map(|t| t.name.as_str())
            .collect::<Vec<_>>()
            .join(" "),
        Err(e) => format!("{} {}", e.exit, e.message),
    }
}

fn order(c: &ProjectConfig, requested: &str) -> String {
    order_with(c, requested.split_whitespace().map(task).collect(), &[])
}

#[test]
fn order_matches_the_examples_in_the_manual() {
    let c = chain(&[("a", &[]), ("b", &["a"]), ("c", &["a"]), ("d", &["b", "c"])]);
    assert_eq!(order(&c, "d"), "a b c d");
    assert_eq!(order(&c, "d d"), "a b c d d");
    assert_eq!(order(&c, "d b"), "a c d b");
    let c = chain(&[("a", &["b"]), ("b", &["a"])]);
    assert_eq!(order(&c, "a"), "b a");
    assert_eq!(order(&c, "a b"), "a b");
    let c = chain(&[
        ("one", &[]),
        ("two", &["one"]),
        ("three", &["one"]),
        ("four", &["two", "three"]),
    ]);
    assert_eq!(order(&c, "two"), "one two");
    assert_eq!(order(&c, "four"), "one two three four");
    assert_eq!(order(&c, "three two four"), "one three two four");
}

#[test]
fn resolves_aliases_and_rejects_unknown_names() {
    let mut c = chain(&[
        ("two", &["first"]),
        ("three", &["one", "first"]),
        ("lost", &["nosuch"]),
        ("far", &["lost"]),
    ]);
    let mut one = command();
    one.common.aliases = vec!["first".into()];
    c.commands
        .insert("one".into(), ProjectCommandConfig::Command(one));
    assert_eq!(order(&c, "two"), "one two");
    assert_eq!(order(&c, "three"), "one three");
    let expected_error = "121 unknown command \"nosuch\" (a prerequisite of \"lost\")";
    assert_eq!(order(&c, "two lost"), expected_error);
    assert_eq!(order(&c, "far"), expected_error);
}

#[test]
fn prerequisites_of_filtered_children_do_not_run() {
    let mut c = chain(&[("p", &[]), ("q", &[]), ("r", &[])]);
    let mut g = group([
        ("a", with_prerequisites(&["p"])),
        ("b", with_prerequisites(&["q"])),
    ]);
    g.common.prerequisites = vec!["r".into()];
    c.commands.insert("g".into(), ProjectCommandConfig::Supervise(g));
    c.commands.insert(
        "h".into(),
        ProjectCommandConfig::Command(with_prerequisites(&["g"])),
    );
    assert_eq!(order(&c, "g"), "r p q g");
    let only = |list: &str| ProjectCommandInvocation {
        name: "g".into(),
        arguments: UserCommandArguments {
            only: vec![list.into()],
            ..UserCommandArguments::default()
        },
    };
    assert_eq!(order_with(&c, vec![only("b")], &[]), "r q g");
    assert_eq!(order_with(&c, vec![only("none")], &[]), "r g");
    assert_eq!(order(&c, "h"), "r p q g h");
}

#[test]
fn selects_services_by_name_and_tag() {
    let mut tagged = command();
    tagged.common.tags = vec!["t".into()];
    let g = group([("a", tagged), ("b", command())]);
    let names = |only: &[&str], exclude: &[&str]| {
        let arguments = UserCommandArguments {
            only: only.iter().map(ToString::to_string).collect(),
            exclude: exclude.iter().map(ToString::to_string).collect(),
            ..UserCommandArguments::default()
        };
        selected_services(&g, &arguments)
            .iter()
            .map(|(n, _)| *n)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(names(&[], &[]), "a b");
    assert_eq!(names(&["t"], &[]), "a");
    assert_eq!(names(&["b", "t"], &["t"]), "a b");
    assert_eq!(names(&[], &["t"]), "b");
    assert_eq!(names(&["nosuch"], &[]), "");
}

fn persistent(name: &str, init: Option<&str>) -> VaggaVolumeConfig {
    VaggaVolumeConfig::Persistent(PersistentVolumeOptions {
        name: name.into(),
        owner_uid: 0,
        owner_gid: 0,
        read_only: false,
        init_command: init.map(String::from),
    })
}

#[test]
fn missing_volumes_are_initialized_first() {
    let mut c = chain(&[("_init", &["p"]), ("p", &[]), ("run", &["p"]), ("other", &[])]);
    let volumes = [
        ("/a".into(), persistent("v", Some("_init"))),
        ("/b".into(), persistent("w", Some("_init"))),
        ("/c".into(), persistent("x", None)),
    ];
    c.containers.insert(
        "c".into(),
        vagga_project::config::VaggaContainerConfig {
            volumes: volumes.into(),
            ..container()
        },
    );
    let order = |requested: &str, missing: &[&str]| {
        order_with(&c, requested.split_whitespace().map(task).collect(), missing)
    };
    assert_eq!(order("run", &["v", "w", "x"]), "_init p run");
    assert_eq!(order("run", &["w"]), "_init p run");
    assert_eq!(order("run", &["x"]), "p run");
    assert_eq!(order("_init", &["v"]), "p _init");
}

#[test]
fn init_commands_must_exist_and_be_commands() {
    let mut c = config([("g", ProjectCommandConfig::Supervise(group([])))]);
    for (name, init) in [("a", "g"), ("b", "nosuch")] {
        let mut info = command();
        info.volumes.insert("/v".into(), persistent("v", Some(init)));
        c.commands
            .insert(name.into(), ProjectCommandConfig::Command(info));
    }
    assert!(order_with(&c, vec![task("a")], &["v"]).contains("is not a !Command"));
    assert!(order_with(&c, vec![task("b")], &["v"]).contains("(it is the init-command of volume \"v\")"));
    assert_eq!(order_with(&c, vec![task("b")], &[]), "b");
}

#[test]
fn mounted_containers_come_first() {
    let mut c = config([]);
    for name in ["text", "snap", "hidden"] {
        c.containers.insert(name.into(), container());
    }
    let mut main = container();
    main.volumes
        .insert("/t".into(), VaggaVolumeConfig::Container("text".into()));
    main.volumes
        .insert("/h".into(), VaggaVolumeConfig::Container("hidden".into()));
    c.containers.insert("c".into(), main);
    let mut info = command();
    info.volumes.insert("/h".into(), VaggaVolumeConfig::Empty);
    let snapshot = SnapshotVolumeOptions {
        size: 0,
        owner_uid: None,
        owner_gid: None,
        container: Some("snap".into()),
    };
    info.volumes
        .insert("/s".into(), VaggaVolumeConfig::Snapshot(snapshot));
    c.commands
        .insert("x".into(), ProjectCommandConfig::Command(info.clone()));
    assert_eq!(containers(&c, &task("x")).unwrap(), ["snap", "text", "c"]);
    assert_eq!(containers_for_run(&c, "c").unwrap(), ["hidden", "text", "c"]);
    let mut lost = info;
    lost.container = "lost".into();
    let g = group([("a", command()), ("b", lost)]);
    c.commands.insert("g".into(), ProjectCommandConfig::Supervise(g));
    assert_eq!(
        containers(&c, &task("g")).unwrap_err().message,
        "container \"lost\" not found"
    );
    let only_a = ProjectCommandInvocation {
        name: "g".into(),
        arguments: UserCommandArguments {
            only: vec!["a".into()],
            ..UserCommandArguments::default()
        },
    };
    assert_eq!(containers(&c, &only_a).unwrap(), ["hidden", "text", "c"]);
}

proptest! {
    /// For any dependency graph, requested commands keep their order and no other command appears twice. In
    /// an acyclic graph, every command also comes after its prerequisites.
    #[test]
    fn order_is_valid_for_any_graph(edges in proptest::collection::vec((0usize..8, 0usize..8), 0..20),
                      requested in proptest::collection::vec(0usize..8, 1..4), acyclic in any::<bool>()) {
        let name = |n: usize| format!("c{n}");
        let mut c = config([]);
        for n in 0..8 {
            let of_n = edges.iter().filter(|(from, to)| *from == n && (!acyclic || to < from));
            let mut info = command();
            info.common.prerequisites = of_n.map(|(_, to)| name(*to)).collect();
            c.commands.insert(name(n), ProjectCommandConfig::Command(info));
        }
        let wanted: Vec<String> = requested.iter().map(|n| name(*n)).collect();
        let tasks = expand(&c, wanted.iter().map(|n| task(n)).collect(), &|_| false).unwrap();
        let order: Vec<&str> = tasks.iter().map(|t| t.name.as_str()).collect();
        let kept: Vec<&str> = order.iter().copied().filter(|n| wanted.iter().any(|w| w == n)).collect();
        prop_assert_eq!(kept, wanted.iter().map(String::as_str).collect::<Vec<_>>());
        for (at, n) in order.iter().enumerate().filter(|(_, n)| !wanted.iter().any(|w| w == *n)) {
            prop_assert!(!order[at + 1..].contains(n));
            if acyclic {
                for p in &c.commands[*n].common().prerequisites {
                    prop_assert!(wanted.contains(p) || order[..at].contains(&p.as_str()));
                }
            }
        }
    }
}
