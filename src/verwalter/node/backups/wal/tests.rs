//! Follows and restores a real PostgreSQL server, without restic or a cluster. The system tier runs these tests.
//!
//! `POSTGRES_PREFIX` is the directory that has `bin/postgres`. `RESTORE_COUNT` is the number of random seconds, and
//! `SEED` selects them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use sys::deadline;
use sys::testing::TestTempDir;
use sys::time::UnixTime;

use super::database::{DatabaseSearch, is_any_starting};
use super::reader::LogReader;
use super::replay::{LogReplay, ReplayProgress};
use super::spool::LogSpool;

const NOBODY: u32 = 65534;
const DATABASE: &str = "db/18/docker";
/// Without background writes, `cp` gives a consistent base while no client is active.
const SETTINGS: &str =
    "listen_addresses=''\nfsync=off\nshared_buffers=8MB\nautovacuum=off\nbgwriter_lru_maxpages=0
checkpoint_timeout=1d\nmax_connections=10\nmax_wal_senders=0\nmin_wal_size=64MB\nmax_wal_size=256MB\n";

/// A directory with volumes, of which one has a database.
struct Volumes(PathBuf);

struct Fixture {
    live: Volumes,
    spool: LogSpool,
    reader: LogReader,
    base: Volumes,
    dir: TestTempDir,
}

fn as_owner(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    if nix::unistd::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir("/");
    command
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

fn now() -> UnixTime {
    thread::sleep(Duration::from_millis(2));
    let time = UnixTime::now();
    thread::sleep(Duration::from_millis(2));
    time
}

impl Volumes {
    fn data(&self) -> PathBuf {
        self.0.join(DATABASE)
    }

    fn command(&self, program: &str) -> Command {
        let prefix = std::env::var("POSTGRES_PREFIX").expect("POSTGRES_PREFIX");
        let mut command = as_owner(Path::new(&prefix).join("bin").join(program));
        command
            .env("PGDATA", self.data())
            .env("PGHOST", self.data())
            .env("PGUSER", "postgres");
        command
    }

    fn start(&self, options: &str) {
        let (options, log) = (
            format!("-k {} {options}", self.data().display()),
            self.0.with_extension("log"),
        );
        let mut start = self.command("pg_ctl");
        let result = start
            .args(["start", "-t", "600", "-o", &options, "-l"])
            .arg(&log)
            .output()
            .unwrap();
        assert!(result.status.success(), "{}", fs::read_to_string(log).unwrap());
    }

    fn stop(&self, mode: &str) {
        let _ = self
            .command("pg_ctl")
            .args(["stop", "-t", "600", "-m", mode])
            .output();
    }

    fn sql(&self, statements: &[&str]) -> String {
        let options = statements.iter().flat_map(|statement| ["-c", statement]);
        output(
            self.command("psql")
                .args(["-XqAt", "-v", "ON_ERROR_STOP=1"])
                .args(options),
        )
    }

    fn insert(&self, count: u32) {
        self.sql(&[&format!(
            "insert into orders select n, md5(n::text) from generate_series(1, {count}) n"
        )]);
    }

    fn count(&self) -> u32 {
        self.sql(&["select count(*) from orders"]).parse().unwrap()
    }

    fn copy_to(&self, name: &str) -> Volumes {
        let path = self.0.with_file_name(name);
        sys::fs::remove_tree(&path).unwrap();
        output(as_owner("cp").arg("-a").args([&self.0, &path]));
        // The original server may still be running.
        for name in ["postmaster.pid", ".s.PGSQL.5432.lock"] {
            let _ = fs::remove_file(path.join(DATABASE).join(name));
        }
        Volumes(path)
    }

    fn exclusion(&self) -> String {
        let search = DatabaseSearch::run(&self.0, &BTreeSet::new());
        assert_eq!(search.databases.is_empty(), !search.excluded.is_empty());
        search.excluded.into_values().collect()
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        if self.data().join("postmaster.pid").exists() {
            self.stop("immediate");
        }
    }
}

impl Fixture {
    /// Starts a server with segments of 1 MiB and a chain, and takes a base.
    fn new() -> Fixture {
        let dir = TestTempDir::new();
        if nix::unistd::geteuid().is_root() {
            chown(&dir.0, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let live = Volumes(dir.0.join("live"));
        output(live.command("initdb").args([
            "--no-sync",
            "--no-locale",
            "--wal-segsize=1",
            "-U",
            "postgres",
        ]));
        fs::write(live.data().join("postgresql.auto.conf"), SETTINGS).unwrap();
        assert_eq!(
            DatabaseSearch::run(&live.0, &BTreeSet::new()),
            DatabaseSearch::default()
        );
        live.start("");
        live.sql(&[
            "create table orders (id int, note text)",
            "create index on orders (id)",
            "create extension amcheck",
        ]);
        let databases = DatabaseSearch::run(&live.0, &BTreeSet::new()).databases;
        assert_eq!(
            databases,
            BTreeSet::from([DATABASE.into()]),
            "{}",
            live.exclusion()
        );
        Fixture {
            reader: LogReader::start(&live.0, &databases, Default::default()).unwrap(),
            spool: LogSpool::open(dir.0.join("spool")).unwrap(),
            base: live.copy_to("base"),
            live,
            dir,
        }
    }

    fn follow(&mut self) -> Result<(), String> {
        while !self.reader.poll(&self.live.0, &mut self.spool)? {}
        self.reader.seal(&mut self.spool)
    }

    /// Returns a time after all transactions so far, which the log covers.
    fn mark(&mut self) -> UnixTime {
        let time = now();
        self.follow().unwrap();
        time
    }

    /// Returns the running server.
    fn restore(&self, time: UnixTime) -> Result<Volumes, String> {
        let restored = self.base.copy_to("restored");
        let mut replay = LogReplay::open(&restored.0, self.reader.chain.base().databases.iter(), time)?;
        for spooled in &self.spool.batches {
            replay.add_batch(&spooled.batch, &spooled.dir)?;
        }
        let targets = replay.finish()?;
        assert!(
            targets
                .iter()
                .all(|target| target.progress(&restored.0) != ReplayProgress::Reached)
        );
        restored.start("");
        assert!(
            targets
                .iter()
                .all(|target| target.progress(&restored.0) == ReplayProgress::Reached)
        );
        Ok(restored)
    }

    fn count_at(&self, time: UnixTime) -> u32 {
        self.restore(time).unwrap().count()
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_base_from_a_cleanly_stopped_server_still_replays_the_log() {
    let mut fixture = Fixture::new();
    fixture.live.insert(1);
    fixture.live.stop("fast");
    fixture.base = fixture.live.copy_to("base");
    let while_stopped = fixture.mark();
    fixture.live.start("");
    fixture.live.insert(999);
    let end = fixture.mark();
    assert_eq!([while_stopped, end].map(|time| fixture.count_at(time)), [1, 1000]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_counts_as_starting_until_it_accepts_clients() {
    let fixture = Fixture::new();
    let (base, gate) = (&fixture.base, fixture.base.data().join("recovery.signal"));
    let wait_for = |is_starting| {
        let is_reached = || is_any_starting(&base.0) == is_starting;
        assert!(deadline::wait_until(
            Duration::from_secs(600),
            Duration::from_millis(5),
            is_reached
        ));
    };
    assert!(!is_any_starting(&fixture.live.0) && !is_any_starting(&base.0));
    // The recovery waits for its archive until that file has content.
    fs::write(&gate, "").unwrap();
    let options = format!(
        "-k {} -c restore_command='while [ -e recovery.signal -a ! -s recovery.signal ]; do sleep 0.1; done; false'",
        base.data().display()
    );
    let mut start = base.command("pg_ctl");
    output(
        start
            .args(["start", "-W", "-o", &options, "-l"])
            .arg(base.0.with_extension("log")),
    );
    wait_for(true);
    fs::write(&gate, "open").unwrap();
    wait_for(false);
    assert_eq!(base.count(), 0);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_minimal_level_ends_the_chain_even_if_no_poll_sees_the_setting() {
    let mut fixture = Fixture::new();
    fixture.live.stop("fast");
    fixture.live.start("-c wal_level=minimal");
    fixture
        .live
        .sql(&["create table bulk as select generate_series(1, 200000)"]);
    assert!(fixture.live.exclusion().contains("wal_level=minimal"));
    fixture.live.stop("fast");
    fixture.live.start("");
    let time = now();
    assert!(fixture.follow().unwrap_err().contains("wal_level=minimal"));
    fixture.reader.seal(&mut fixture.spool).unwrap();
    assert!(
        fixture
            .restore(time)
            .err()
            .unwrap()
            .contains("ends before the requested time")
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_missing_or_damaged_part_fails_the_restore_and_postgresql_is_checked_too() {
    let mut fixture = Fixture::new();
    let times = [1, 20_000, 1].map(|count| {
        fixture.live.insert(count);
        let time = fixture.mark();
        fixture.reader.chain.batch.first = fixture.reader.chain.batch.end;
        time
    });
    let restored = fixture.base.copy_to("incomplete");
    let mut replay = LogReplay::open(
        &restored.0,
        fixture.reader.chain.base().databases.iter(),
        times[2],
    )
    .unwrap();
    for spooled in &fixture.spool.batches {
        replay.add_batch(&spooled.batch, &spooled.dir).unwrap();
    }
    let target = replay.finish().unwrap().remove(0);
    fs::remove_file(restored.0.join(&target.segments[1])).unwrap();
    restored.start("");
    assert_eq!(
        (restored.count(), target.progress(&restored.0)),
        (1, ReplayProgress::EndedEarly)
    );

    let path = fixture.spool.batches[1].dir.join("0000000001");
    let mut bytes = fs::read(&path).unwrap();
    bytes[100_000..100_100].fill(0xaa);
    fs::write(&path, bytes).unwrap();
    assert!(fixture.restore(times[2]).err().unwrap().contains("is damaged"));
    fixture.spool.batches.remove(1);
    assert!(fixture.restore(times[2]).err().unwrap().contains("is missing"));
    assert_eq!(fixture.count_at(times[0]), 1);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_segment_that_a_checkpoint_renames_or_deletes_at_once_is_still_read() {
    let mut fixture = Fixture::new();
    let switch = [
        "insert into orders values (1)",
        "select pg_switch_wal()",
        "checkpoint",
    ];
    let segment = fixture
        .live
        .sql(&["select pg_walfile_name(pg_current_wal_lsn())"]);
    fixture.live.sql(&switch);
    assert!(!fixture.live.data().join("pg_wal").join(segment).exists());
    fixture.mark();
    fixture
        .live
        .sql(&["alter system set wal_recycle=off", "select pg_reload_conf()"]);
    fixture.mark();
    fixture.live.sql(&switch);
    let time = fixture.mark();
    assert_eq!(fixture.count_at(time), 2);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_reader_that_stalls_until_the_log_is_reused_reports_the_gap() {
    let mut fixture = Fixture::new();
    fixture
        .live
        .sql(&["alter system set wal_recycle=off", "select pg_reload_conf()"]);
    fixture.live.insert(1);
    let before = fixture.mark();
    fixture.live.insert(30_000);
    fixture.live.sql(&["checkpoint"]);
    let after = now();
    assert!(fixture.follow().unwrap_err().contains("before it could be read"));
    fixture.reader.seal(&mut fixture.spool).unwrap();
    assert!(fixture.restore(after).is_err());
    assert_eq!(fixture.count_at(before), 1);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_log_survives_a_crash_and_changes_to_whole_files() {
    let mut fixture = Fixture::new();
    fixture.live.insert(1000);
    fixture.live.sql(&["create unlogged table cache as select 1"]);
    fixture.mark();
    fixture.live.stop("immediate");
    fixture.live.start("");
    fixture.reader = LogReader::resume(fixture.reader.chain.clone());
    fixture.live.sql(&["create database other strategy file_copy"]);
    fixture.mark();
    fixture.live.sql(&[
        "delete from orders where id > 500",
        "vacuum full orders",
        "insert into cache values (2)",
    ]);
    fixture.mark();
    // The chunk that reaches this time also has the records of DROP DATABASE, which take effect before their commit.
    let time = now();
    fixture.live.sql(&["drop database other", "drop table orders"]);
    fixture.mark();
    let restored = fixture.restore(time).unwrap();
    assert_eq!(
        restored.sql(&[
            "select count(*) from orders",
            "table cache",
            "\\c other",
            "select 1"
        ]),
        "500\n1"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn records_that_a_power_cut_has_undone_or_a_new_timeline_end_the_chain() {
    let mut fixture = Fixture::new();
    fixture.live.insert(1000);
    let before = fixture.mark();
    fixture.live.stop("immediate");
    fixture.live = fixture.base.copy_to("live");
    fixture.live.start("");
    fixture.live.insert(2000);
    assert!(fixture.follow().unwrap_err().contains("replaced"));
    // The base of one history must not get the log of another.
    fixture.base = fixture.live.copy_to("diverged");
    assert!(
        fixture
            .restore(before)
            .err()
            .unwrap()
            .contains("does not continue the backup")
    );

    fixture.reader =
        LogReader::start(&fixture.live.0, &[DATABASE.into()].into(), Default::default()).unwrap();
    fixture.live.stop("fast");
    output(as_owner("touch").arg(fixture.live.data().join("standby.signal")));
    fixture.live.start("");
    assert!(fixture.live.exclusion().contains("standby"));
    output(fixture.live.command("pg_ctl").arg("promote"));
    fixture.live.sql(&["checkpoint"]);
    assert!(fixture.follow().unwrap_err().contains("new timeline"));
    assert_eq!(fixture.live.exclusion(), "");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn symlinks_and_special_files_are_not_followed() {
    let fixture = Fixture::new();
    let (root, outside) = (&fixture.base.0, fixture.dir.0.join("outside"));
    for (path, reason) in [
        ("pg_wal", "outside the data directory"),
        ("global", "cannot open"),
        ("global/pg_control", "cannot read"),
    ] {
        let path = fixture.base.data().join(path);
        fs::rename(&path, &outside)
            .and_then(|()| symlink(&outside, &path))
            .unwrap();
        assert!(fixture.base.exclusion().contains(reason), "{path:?}");
        fs::remove_file(&path).unwrap();
        output(Command::new("mkfifo").arg(&path));
        assert!(fixture.base.exclusion().contains(reason), "{path:?}");
        fs::remove_file(&path)
            .and_then(|()| fs::rename(&outside, &path))
            .unwrap();
    }
    symlink(fixture.live.data(), root.join("db/link")).unwrap();
    assert_eq!(
        DatabaseSearch::run(root, &BTreeSet::new()).databases,
        BTreeSet::from([DATABASE.into()])
    );
    symlink("/", fixture.base.data().join("pg_tblspc/16384")).unwrap();
    assert!(fixture.base.exclusion().contains("tablespaces"));
}

/// Commits numbered orders until `end`. Returns the times at which each one was sent and acknowledged.
fn place_orders(live: &Volumes, end: UnixTime) -> Vec<(UnixTime, UnixTime)> {
    let mut psql = live.command("psql");
    psql.args(["-XqAt", "-v", "ON_ERROR_STOP=1"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut psql = psql.spawn().unwrap();
    let (mut input, mut lines) = (
        psql.stdin.take().unwrap(),
        BufReader::new(psql.stdout.take().unwrap()).lines(),
    );
    let mut times = Vec::new();
    while UnixTime::now() < end {
        let (id, sent_at) = (times.len() + 1, UnixTime::now());
        let chore = match id % 97 {
            30 => "checkpoint;",
            60 => "begin; delete from orders; rollback; vacuum orders;",
            _ => "",
        };
        let note = format!(
            "(select string_agg(md5(random()::text), '') from generate_series(1, {}))",
            id * 37 % 400
        );
        writeln!(input, "insert into orders values ({id}, {note}) returning id;").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), id.to_string());
        times.push((sent_at, UnixTime::now()));
        writeln!(input, "{chore}").unwrap();
        thread::sleep(Duration::from_millis(45));
    }
    drop(input);
    assert!(psql.wait().unwrap().success());
    times
}

#[test]
#[ignore = "needs PostgreSQL"]
fn random_seconds_have_exactly_the_acknowledged_transactions() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let (count, mut random) = (number("RESTORE_COUNT", 10), number("SEED", 1));
    let mut fixture = Fixture::new();
    let mut seconds = Vec::from_iter((1..=count * 3 / 2).map(|offset| UnixTime::now().as_secs() + offset));
    let end = UnixTime::from_secs(seconds[seconds.len() - 1] + 1);
    let (live, reader, spool) = (&fixture.live, &mut fixture.reader, &mut fixture.spool);
    let times = thread::scope(|scope| {
        let client = scope.spawn(|| place_orders(live, end));
        for poll in (1..).take_while(|_| !client.is_finished()) {
            reader.poll(&live.0, spool).unwrap();
            if poll % 20 == 0 {
                reader.seal(spool).unwrap();
            }
            thread::sleep(Duration::from_millis(200));
        }
        client.join().unwrap()
    });
    fixture.mark();
    for _ in 0..count {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let time = UnixTime::from_secs(seconds.swap_remove((random >> 33) as usize % seconds.len()));
        let restored = fixture.restore(time).unwrap();
        let acknowledged = times
            .iter()
            .filter(|(_, acknowledged_at)| *acknowledged_at < time)
            .count();
        let sent = times.iter().filter(|(sent_at, _)| *sent_at <= time).count();
        let found = restored.sql(&["select count(*), count(distinct id), coalesce(max(id), 0) from orders"]);
        assert!(
            (acknowledged..=sent).any(|rows| found == format!("{rows}|{rows}|{rows}")),
            "{found}, {acknowledged}"
        );
        output(
            restored
                .command("pg_amcheck")
                .args(["--heapallindexed", "--schema=public", "postgres"]),
        );
    }
}
