//! Replays the scenarios in `scenarios/*.txt` and compares the output, like the `testdata` of etcd's raft
//! library.
//!
//! A file consists of blocks. Each block has commands, a `----` line, and the expected output up to the next
//! empty line. `UPDATE_SCENARIOS=1` rewrites the files; review the diff before you commit it.
//!
//! | Command | Effect |
//! |---|---|
//! | `cluster N [minority] [force]` | starts N nodes a, b, c…, optionally with `--allow-minority-cluster` or `--debug-force-leader` |
//! | `run MS` | advances the time |
//! | `crash X`, `restart X` | crashes X, or restarts it from its persisted state |
//! | `split AB CDE`, `heal` | creates or removes a network partition |
//! | `deaf X`, `dumb X`, `well X` | drops the incoming packets of X, drops its outgoing packets, or restores both |
//! | `cantal X off`, `cantal X on` | stops or resumes the peer lists of X |
//! | `clock X MS`, `drift X N` | moves the clock of X forward, or makes it run N parts per thousand fast |
//! | `know X ABC` | sets the peer list of X |
//! | `twin X Y` | restarts X with the machine ID of Y |
//! | `decide X` | runs the scheduler on X again |
//! | `resign X` | makes X step down, as if its scheduler had failed for too long |
//! | `loss N` | drops N of every 1000 packets |
//! | `show` | prints the state of every node |

use std::fmt::Write;
use std::time::Duration;

use super::cluster::{SimulatedElectionCluster, describe, id, letter};

/// Returns the index of the node that `letter` names.
fn node_index(letter: char) -> usize {
    (letter as usize).saturating_sub('a' as usize)
}

fn parse_number(word: &str) -> u64 {
    word.parse()
        .unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

fn execute(cluster: &mut SimulatedElectionCluster, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let n = words
        .get(1)
        .map_or(0, |word| node_index(word.chars().next().unwrap()));
    match words[..] {
        ["cluster", count, ref options @ ..] => {
            let has = |option| options.contains(&option);
            *cluster =
                SimulatedElectionCluster::new(parse_number(count) as usize, 1, has("minority"), has("force"));
        }
        ["run", ms] => cluster.run(Duration::from_millis(parse_number(ms))),
        ["crash", _] => cluster.crash(n),
        ["restart", _] => cluster.restart(n),
        ["split", ref parts @ ..] => {
            for (part, members) in parts.iter().enumerate() {
                members
                    .chars()
                    .for_each(|c| cluster.nodes[node_index(c)].partition = part);
            }
        }
        ["heal"] => cluster.nodes.iter_mut().for_each(|node| node.partition = 0),
        ["deaf", _] => cluster.nodes[n].can_receive = false,
        ["dumb", _] => cluster.nodes[n].can_send = false,
        ["well", _] => (cluster.nodes[n].can_receive, cluster.nodes[n].can_send) = (true, true),
        ["cantal", _, state] => cluster.nodes[n].cantal_up = state == "on",
        ["clock", _, ms] => cluster.jump_clock(n, Duration::from_millis(parse_number(ms))),
        ["drift", _, parts] => cluster.nodes[n].drift = parse_number(parts),
        ["know", _, others] => {
            cluster.nodes[n].peer_list = others.chars().map(|c| id(node_index(c))).collect()
        }
        ["twin", _, other] => cluster.impersonate(n, node_index(other.chars().next().unwrap())),
        ["resign", _] => cluster.resign(n),
        ["decide", _] => cluster.run_scheduler(n),
        ["loss", parts] => cluster.network.loss = parse_number(parts),
        ["show"] => show(cluster),
        _ => panic!("unknown command {line:?}"),
    }
}

fn show(cluster: &mut SimulatedElectionCluster) {
    for n in 0..cluster.nodes.len() {
        let node = &cluster.nodes[n];
        let mut line = format!("       {} {}", letter(n), describe(&node.election));
        let status = node.election.status();
        if let Some(partition) = status.partition {
            let _ = write!(line, ", reaches {} of {}", partition.reachable, partition.known);
        }
        if node.up {
            cluster.log.push(line);
        }
    }
}

/// Runs the scenario `text` and returns it with the actual output in place of the expected output.
fn replay(text: &str) -> String {
    let mut cluster = SimulatedElectionCluster::new(1, 1, false, false);
    let mut result = String::new();
    let mut expected = false;
    for line in text.lines() {
        match (expected, line) {
            (true, "") => expected = false,
            (true, _) => continue,
            (false, "----") => {
                let log = std::mem::take(&mut cluster.log);
                result.extend(["----\n"].into_iter().map(String::from));
                result.extend(log.into_iter().map(|l| l + "\n"));
                expected = true;
                continue;
            }
            (false, _) if line.is_empty() || line.starts_with('#') => {}
            (false, _) => execute(&mut cluster, line),
        }
        result += line;
        result.push('\n');
    }
    result
}

#[test]
fn scenarios_match_recorded_output() {
    let dir = sys::testing::repository_root().join("src/verwalter/decisions/election/scenarios");
    let update = std::env::var_os("UPDATE_SCENARIOS").is_some();
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        let replayed = replay(&text);
        if update {
            std::fs::write(&path, &replayed).unwrap();
        }
        for (n, (actual, expected)) in replayed.lines().zip(text.lines()).enumerate() {
            assert!(
                update || actual == expected,
                "{}:{}: {expected:?} is now {actual:?}",
                path.display(),
                n + 1
            );
        }
        assert!(
            update || replayed.len() == text.len(),
            "{}: another length",
            path.display()
        );
        count += 1;
    }
    assert!(count >= 8, "only {count} stories");
}
